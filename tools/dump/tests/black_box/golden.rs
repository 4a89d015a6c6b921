//! The outputs that the programs must print, in `tests/golden`.

use std::path::{Path, PathBuf};
use std::process::Output;

/// A path in this package.
pub fn here(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

pub fn out(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).unwrap()
}

pub fn err(output: &Output) -> &str {
    std::str::from_utf8(&output.stderr).unwrap()
}

/// Output, error output, and exit code in one golden file.
pub fn transcript(output: &Output) -> String {
    let code = output.status.code().unwrap();
    format!("{}--- stderr\n{}--- exit {code}\n", out(output), err(output))
}

/// Compares a run of `program` with its golden file, which `BEACH_BLESS` rewrites first.
pub fn assert_golden(program: &str, name: &str, output: &Output) {
    let found = transcript(output);
    let path = here("tests/golden").join(program).join(name);
    if std::env::var_os("BEACH_BLESS").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &found).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    assert_eq!(found, expected, "{}", path.display());
}

/// The files of a directory with their contents, to show that a program changes nothing.
pub fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()).collect();
    files.sort();
    files.into_iter().map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}
