//! Notes and progress on stderr. A closed stderr does not end the run.

use std::fmt::Arguments;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

/// A longer line could wrap, and a carriage return would then not reach its beginning.
const COLUMNS: usize = 79;

static OVERWRITES: AtomicBool = AtomicBool::new(false);
static IS_SHOWN: AtomicBool = AtomicBool::new(false);

/// From now on, each line of progress replaces the previous one. stderr must be a terminal.
pub fn overwrite_progress() {
    OVERWRITES.store(true, Ordering::Relaxed);
}

/// Prints a line that stays.
pub fn say(line: Arguments<'_>) {
    clear_progress();
    drop(writeln!(io::stderr(), "{line}"));
}

/// Prints a line of progress.
pub fn progress(line: Arguments<'_>) {
    if !OVERWRITES.load(Ordering::Relaxed) {
        return say(line);
    }
    let mut line = line.to_string();
    if line.len() > COLUMNS {
        line = line.split_whitespace().collect::<Vec<_>>().join(" ");
    }
    IS_SHOWN.store(true, Ordering::Relaxed);
    replace_line(&line);
}

/// Erases the current line of progress, before other output.
pub fn clear_progress() {
    if IS_SHOWN.swap(false, Ordering::Relaxed) {
        replace_line("");
    }
}

fn replace_line(line: &str) {
    drop(io::stderr().write_all(format!("\r{line:COLUMNS$.COLUMNS$}\r").as_bytes()));
}
