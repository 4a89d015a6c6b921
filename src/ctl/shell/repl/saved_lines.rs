//! [`SavedLines`]: the history of the prompt, in a file that only its owner can read.

use beachdb_base::access::Token;
use rustyline::Config;
use rustyline::history::{FileHistory, History};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The number of lines that the history keeps.
const MAX_LINES: usize = 1_000;
/// A line that contains one of these, in any case, is not saved.
const SECRET_WORDS: [&str; 4] = ["passw", "secret", "token", "credential"];

/// `beachctl/history` in `$XDG_STATE_HOME`, or in `~/.local/state`.
pub(super) struct SavedLines {
    /// `None`: no file is used.
    path: Option<PathBuf>,
    config: Config,
}

impl SavedLines {
    /// Finds the file, and returns it with the lines of earlier runs.
    pub fn load(config: Config) -> (Self, FileHistory) {
        let directory =
            |name| std::env::var_os(name).map(PathBuf::from).filter(|d| d.is_absolute());
        let state = directory("XDG_STATE_HOME")
            .or_else(|| directory("HOME").map(|home| home.join(".local/state")));
        // A symbolic link to /dev/null turns the file off.
        let path = state
            .map(|state| state.join("beachctl/history"))
            .filter(|path| path.is_file() || !path.exists());
        let mut history = FileHistory::with_config(&config);
        if let Some(path) = &path {
            // There is no file before the first line.
            drop(history.load(path));
        }
        (Self { path, config }, history)
    }

    /// The settings of an editor whose history fits the file.
    pub fn config() -> rustyline::Result<Config> {
        Ok(Config::builder().max_history_size(MAX_LINES)?.build())
    }

    /// Appends a line, unless it may contain a secret. After an error, it saves nothing more.
    pub fn add(&mut self, line: &str) {
        let Some(path) = self.path.as_deref().filter(|_| !may_be_secret(line)) else { return };
        let append = || {
            let directory = path.parent().expect("the path has two names of ours");
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            let mut new = FileHistory::with_config(&self.config);
            new.add(line)?;
            new.append(path)
        };
        if let Err(e) = append() {
            eprintln!("beachctl: cannot save the history in {}: {e}", path.display());
            self.path = None;
        }
    }
}

/// Whether a line names a secret, or has as many hex digits in a row as a [`Token`].
fn may_be_secret(line: &str) -> bool {
    let line = line.to_lowercase();
    let token_len = Token::new(|| 0).reveal().len();
    SECRET_WORDS.iter().any(|word| line.contains(word))
        || line.split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() >= token_len)
}
