//! [`Outputs`]: the destinations of the process log.

use crate::config::{Config, etcd_flags, settings};
use beachdb_env::os::special_files::append;
use std::io::{self, IsTerminal, Write};

pub(super) struct Outputs {
    /// `stderr`, `stdout`, or the path of a file.
    names: Vec<String>,
    has_etcd_flags: bool,
}

impl Default for Outputs {
    fn default() -> Self {
        Self { names: vec!["stderr".into()], has_etcd_flags: false }
    }
}

impl Outputs {
    pub fn of(config: &Config) -> Self {
        let names = config.settings.list(&settings::LOG_OUTPUTS);
        Self { names, has_etcd_flags: config.has_etcd_flags }
    }

    pub fn is_terminal(&self) -> bool {
        self.names == ["stderr"] && io::stderr().is_terminal()
    }

    /// Blocks. If a destination fails, stderr gets the line.
    pub fn write(&self, mut line: String) {
        if self.has_etcd_flags {
            line = etcd_flags::with_etcd_flags(&line);
        }
        for name in &self.names {
            if let Err(error) = write_to(name, line.as_bytes()) {
                // An error of stderr cannot be reported anywhere.
                let (line, error) = (line.trim_end(), error.to_string());
                drop(writeln!(io::stderr(), "{line} unwritable={name:?} cause={error:?}"));
            }
        }
    }
}

fn write_to(name: &str, bytes: &[u8]) -> io::Result<()> {
    match name {
        "stderr" => io::stderr().write_all(bytes),
        "stdout" => io::stdout().write_all(bytes),
        path => append(path.as_ref(), bytes),
    }
}
