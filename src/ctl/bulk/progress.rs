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
    pub fn new(verb: &'static str, total: Option<u64>) -> Self {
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
        Self { bar, command: "load", verb, is_plain, total, shown, next_step: STEP_BYTES }
    }

    /// Names another command than `load`.
    pub fn of_command(mut self, command: &'static str) -> Self {
        self.command = command;
        self
    }

    /// Shows that the file is done up to this byte and line.
    pub fn advance(&mut self, byte: u64, line: u64) {
        let verb = self.verb;
        self.bar.set_position(byte);
        self.bar.set_message(format!("line {line} {verb}"));
        if self.take_turn() {
            self.print(&format!("line {line}"), byte);
        }
    }

    /// The same for a file without lines.
    pub fn advance_bytes(&mut self, byte: u64) {
        self.bar.set_position(byte);
        self.bar.set_message(self.verb);
        if self.take_turn() {
            self.print(&format!("{byte} bytes"), byte);
        }
    }

    fn print(&self, done: &str, byte: u64) {
        let Self { command, verb, .. } = self;
        match self.total.filter(|total| *total > 0) {
            Some(total) => {
                eprintln!("beachctl: {command}: {done} {verb}, {} %", byte * 100 / total)
            }
            None => eprintln!("beachctl: {command}: {done} {verb}"),
        }
    }

    /// Whether a plain line is due. If so, the next one is due in a second.
    fn take_turn(&mut self) -> bool {
        let is_due = self.is_plain && self.shown.elapsed() >= Duration::from_secs(1);
        if is_due {
            self.shown = Instant::now();
        }
        is_due
    }

    /// Shows where a reader is. It is cheap enough to be called for each line.
    pub fn follow(&mut self, lines: &TextLines) {
        if lines.text_bytes() >= self.next_step {
            self.next_step = lines.text_bytes() + STEP_BYTES;
            self.advance(lines.position(), lines.number());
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
        self.progress.advance_bytes(self.progress.bar.position() + read as u64);
        Ok(read)
    }
}
