//! `~` at the start of a path. A shell expands it at the start of a word, but not in
//! `--data-dir=~/beach`, and not in files.
//!
//! ```text
//!   ~/beach      HOME/beach; an error while ./~ exists, because an earlier version used ./~/beach
//!   ~bob/beach   ./~bob/beach while ./~bob exists, else an error
//!   ./~/beach    as it is
//! ```

use clap::builder::{PathBufValueParser, TypedValueParser};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Reads a path from the command line or the environment.
#[must_use]
pub fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expand_home)
}

/// Replaces a first `~` by the home directory.
///
/// # Errors
/// If the path is ambiguous or cannot be expanded: the reason, as a message for the user.
pub fn expand_home(path: PathBuf) -> Result<PathBuf, String> {
    expand(path, std::env::var_os("HOME").as_deref(), |path| path.symlink_metadata().is_ok())
}

fn expand(
    path: PathBuf,
    home: Option<&OsStr>,
    exists: impl FnOnce(&Path) -> bool,
) -> Result<PathBuf, String> {
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
        return Ok(path);
    }
    let mut parts = path.components();
    let first = parts.next().map_or(Path::new("~"), |first| Path::new(first.as_os_str()));
    let here = Path::new(".").join(&path);
    let shown = path.display();
    let here = here.display();
    if first != Path::new("~") {
        return match exists(first) {
            true => Ok(path),
            false => Err(format!(
                "`{}` is not expanded to a home directory; write the whole path, or {here} for a directory with this \
                 name",
                first.display()
            )),
        };
    }
    let home = home.map(Path::new).filter(|home| home.is_absolute());
    let Some(home) = home else {
        return Err(format!(
            "cannot expand `~` in {shown} because HOME does not name a directory; write the whole path"
        ));
    };
    let at_home: PathBuf = home.components().chain(parts).collect();
    if exists(first) {
        return Err(format!(
            "{shown} is ambiguous because a directory named `~` exists here; write {} or {here}",
            at_home.display()
        ));
    }
    Ok(at_home)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(path: &str, home: Option<&str>, exists: bool) -> Result<String, String> {
        let path = expand(path.into(), home.map(OsStr::new), |_| exists)?;
        Ok(path.to_str().unwrap().to_owned())
    }

    #[test]
    fn a_tilde_is_the_home_directory() {
        let home = Some("/home/bob");
        assert_eq!(expanded("~/beach/data", home, false).unwrap(), "/home/bob/beach/data");
        assert_eq!(expanded("~", home, false).unwrap(), "/home/bob");
        for other in ["./~/beach", "/a/~", "a~", "beach", ""] {
            assert_eq!(expanded(other, home, true).unwrap(), other);
        }
    }

    #[test]
    fn a_directory_named_tilde_makes_it_ambiguous() {
        let told = expanded("~/beach", Some("/home/bob"), true).unwrap_err();
        assert!(told.contains("write /home/bob/beach or ./~/beach"), "{told}");
    }

    #[test]
    fn another_home_directory_is_an_error() {
        let told = expanded("~ann/beach", Some("/home/bob"), false).unwrap_err();
        assert!(told.contains("`~ann`") && told.contains("./~ann/beach"), "{told}");
        assert_eq!(expanded("~ann/beach", None, true).unwrap(), "~ann/beach", "it worked before");
        for home in [None, Some(""), Some("relative")] {
            assert!(expanded("~/beach", home, false).unwrap_err().contains("HOME"));
        }
    }
}
