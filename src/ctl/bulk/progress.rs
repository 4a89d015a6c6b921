//! [`Progress`]: how far a load or a download has come, on stderr. It is a bar on a terminal, and
//! otherwise one line per second.
#![allow(clippy::disallowed_methods, reason = "a tool times itself")]

use crate::text::text_lines::TextLines;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::{self, IsTerminal, Read};
use std::time::{Duration, Instant};

/// [`Progress::follow`] reads the clock once in so many bytes.
const STEP_BYTES: u64 = 64 << 10;

/// The progress of one reading of a file. The bar disappears when the value is dropped.
pub struct Progress {
    bar: ProgressBar,
    /// The command that plain lines name.
    command: &'static str,
    /// What has happened to the lines so far, such as `checked`.
    verb: &'static str,
    is_plain: bool,
    total: Option<u64>,
    shown: Instant,
    next_step: u64,
}

impl Progress {
    /// `total` is the length of the file, if that is known.
    pub fn new(command: &'static str, verb: &'static str, total: Option<u64>) -> Self {
        let (bar, template) = match total {
            Some(total) => (
                ProgressBar::new(total),
                "{bar:30} {percent}% {bytes}/{total_bytes} {msg} {eta} left",
            ),
            None => (ProgressBar::new_spinner(), "{spinner} {bytes} {msg}"),
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        let is_plain = !io::stderr().is_terminal();
        let shown = Instant::now();
        Self { bar, command, verb, is_plain, total, shown, next_step: STEP_BYTES }
    }

    /// Shows that the file is done up to this byte, and up to this line if it has lines.
    pub fn advance(&mut self, byte: u64, line: Option<u64>) {
        let Self { command, verb, .. } = *self;
        let lines = line.map(|line| format!("line {line} {verb}"));
        self.bar.set_position(byte);
        self.bar.set_message(lines.clone().unwrap_or_else(|| verb.to_owned()));
        if !self.is_plain || self.shown.elapsed() < Duration::from_secs(1) {
            return;
        }

        self.shown = Instant::now();
        let done = lines.unwrap_or_else(|| format!("{byte} bytes {verb}"));
        match self.total.filter(|total| *total > 0) {
            Some(total) => eprintln!("beachctl: {command}: {done}, {} %", byte * 100 / total),
            None => eprintln!("beachctl: {command}: {done}"),
        }
    }

    /// Shows where a reader is. It is cheap enough to be called for each line.
    pub fn follow(&mut self, lines: &TextLines) {
        if lines.text_bytes() >= self.next_step {
            self.next_step = lines.text_bytes() + STEP_BYTES;
            self.advance(lines.position(), Some(lines.number()));
        }
    }

    /// Returns a reader that shows how many bytes were read from `input`.
    pub fn count(self, input: impl Read) -> impl Read {
        self.bar.set_message(self.verb);
        Counted { input, progress: self }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// See [`Progress::count`].
struct Counted<R> {
    input: R,
    progress: Progress,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        self.progress.advance(self.progress.bar.position() + read as u64, None);
        Ok(read)
    }
}
