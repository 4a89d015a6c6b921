//! Whether a program's man pages and completions are there, and whether man and bash take them.

use std::path::Path;
use std::process::{Command, Output};

fn run(program: &str, words: &[&str]) -> Option<Output> {
    Command::new(program).args(words).output().ok()
}

/// Has `program` write the pages of `names`, and looks at each of them.
pub fn check(program: &str, names: &[&str]) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let prefix = dir.path().to_str().expect("UTF-8");
    let written = run(program, &["--write-pages", prefix]).expect("it runs");
    assert!(written.status.success(), "{program}: {written:?}");
    for name in names {
        let share = dir.path().join("share");
        for file in [
            format!("zsh/site-functions/_{name}"),
            format!("fish/vendor_completions.d/{name}.fish"),
            format!("bash-completion/completions/{name}"),
        ] {
            let text = std::fs::read_to_string(share.join(&file));
            let text = text.unwrap_or_else(|e| panic!("{file}: {e}"));
            assert!(text.contains("--help") || text.contains("-l help"), "{file}");
        }
        let bash = share.join(format!("bash-completion/completions/{name}"));
        let checked = run("bash", &["-n", path(&bash)]).expect("bash");
        assert!(checked.status.success() && checked.stderr.is_empty(), "{checked:?}");
    }
    let mut pages = 0;
    for entry in std::fs::read_dir(dir.path().join("share/man/man1")).expect("listed") {
        let page = entry.expect("an entry").path();
        // Every warning but those about lines that are too long to fill a terminal well.
        let words = ["-man", "-Kutf8", "-Tutf8", "-z", "-ww", "-Wbreak", path(&page)];
        let Some(read) = run("groff", &words) else {
            crate::skip(crate::Ability::Package("groff-base"), "groff does not start");
            break;
        };
        let complaints = String::from_utf8_lossy(&read.stderr).into_owned();
        assert!(read.status.success() && complaints.is_empty(), "{}: {complaints}", page.display());
        pages += 1;
    }
    for name in names {
        assert!(dir.path().join(format!("share/man/man1/{name}.1")).exists(), "{name} has a page");
    }
    eprintln!("{program}: {pages} pages are good");
}

fn path(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}
