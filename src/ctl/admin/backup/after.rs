//! [`AfterCommand`]: runs the command of `--after` for each file of an archive.
//!
//! A *journal* in the cluster's folder lists the files for which the command has succeeded. It is
//! named by the command's text, so a changed command gets all files again, the newest chain first.
//!
//! Invariant: the command runs at least once for each file. The journal is never synced, because a
//! lost line only repeats the command.

use super::notes::Complaints;
use beachdb_archive::archiver::{Archiver, Uploads};
use beachdb_archive::folder::{FileName, Folder};
use beachdb_base::backoff::Backoff;
use beachdb_base::hash::key_hash;
use beachdb_env::os::special_files;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// The pause while no file waits.
const IDLE: Duration = Duration::from_millis(50);
const RETRIES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// With more waiting pieces, a slow command makes the pieces longer.
const BACKLOG: usize = 5;
const LONGEST_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct AfterCommand {
    text: String,
    journal: PathBuf,
    /// How long the command took for the last piece; 0 if it has failed.
    duration: Mutex<Duration>,
}

impl AfterCommand {
    pub fn new(text: &str, folder: &Folder) -> Self {
        let journal = folder.dir().join(format!(".after-{:016x}", key_hash(text.as_bytes())));
        Self { text: text.to_owned(), journal, duration: Mutex::default() }
    }

    /// The files that earlier runs have finished.
    pub fn read_journal(&self) -> Uploads {
        let bytes = std::fs::read(&self.journal).unwrap_or_default();
        Uploads::new(String::from_utf8_lossy(&bytes).lines().filter_map(FileName::parse).collect())
    }

    /// Drops the lines of removed files. After a failure, the journal only stays longer.
    pub fn shorten_journal(&self, archiver: &Archiver) {
        let lines = archiver.with_uploads(|it| it.done().map(|name| format!("{name}\n")).collect());
        let text: String = lines.unwrap_or_default();
        drop(special_files::write_file(&self.journal, 0o600, &text));
    }

    /// The time until the next piece. A command that takes longer than the `usual` time would never
    /// catch up. One that fails does not delay the local files.
    pub fn stretch(&self, archiver: &Archiver, usual: Duration) -> Duration {
        if archiver.with_uploads(|uploads| uploads.lags_by(BACKLOG)) != Some(true) {
            return usual;
        }
        (*self.duration.lock().expect("no holder panics") * 3 / 2).clamp(usual, LONGEST_INTERVAL)
    }

    /// Passes the bases or the pieces to the command, one at a time, while `continues` holds.
    pub fn run(&self, archiver: &Archiver, are_bases: bool, continues: impl Fn() -> bool) {
        let mut complaints =
            Complaints::new(if are_bases { "a base with --after" } else { "a piece with --after" });
        let mut retries = RETRIES;
        while continues() {
            let next = archiver
                .with_uploads(|it| if are_bases { it.next_base() } else { it.next_piece() });
            let Some(name) = next.flatten() else {
                thread::sleep(IDLE);
                continue;
            };

            let begun = Instant::now();
            let result = self.run_for(archiver.folder(), name);
            if !are_bases {
                let duration = if result.is_ok() { begun.elapsed() } else { Duration::ZERO };
                *self.duration.lock().expect("no holder panics") = duration;
            }

            match result {
                Ok(()) => {
                    let journal = File::options().create(true).append(true).open(&self.journal);
                    drop(journal.and_then(|mut it| it.write_all(format!("{name}\n").as_bytes())));
                    archiver.with_uploads(|uploads| uploads.finish(name));
                    complaints.end();
                    retries.reset();
                }
                // The archiver notices a missing file, and takes a new base.
                Err(_) if matches!(archiver.folder().has(name), Ok(false)) => {
                    archiver.with_uploads(|uploads| uploads.abandon(name));
                }
                Err(why) => {
                    complaints.add(&format!("{name}: {why}"));
                    thread::sleep(Duration::from_nanos(retries.next_ns()));
                }
            }
        }
    }

    /// The names are variables, so no character of a path can change the command.
    fn run_for(&self, folder: &Folder, name: FileName) -> Result<(), String> {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(&self.text).stdin(Stdio::null()).stdout(io::stderr());
        command
            .env("BEACH_PATH", std::path::absolute(folder.path(name)).map_err(|e| e.to_string())?);
        command.env("BEACH_NAME", format!("{}/{name}", folder.uid()));
        match command.status() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("the command has ended with {status}")),
            Err(error) => Err(format!("cannot start /bin/sh: {error}")),
        }
    }
}
