//! import: writes the lines of [`export`](crate::bulk::export) as [`load`] does.

use super::chunks::Source;
use super::export::leases::LeasedKeys;
use super::export::line::{self, MAX_LINE_BYTES};
use super::load::{self, Mode};
use crate::cli::args::Import;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::text_lines::TextLines;
use beachdb_base::batch::{BatchError, RESERVED_KEY_PREFIX, WriteBatch};

/// `import`.
pub fn run(session: &mut Session, args: &Import) -> Result<(), Failure> {
    run_with(session, args, false)
}

pub(crate) fn run_with(
    session: &mut Session,
    args: &Import,
    skips_leased: bool,
) -> Result<(), Failure> {
    let mode = if args.if_absent { Mode::ImportAbsent } else { Mode::Import };
    load::check_usage(session, &args.sending, mode)?;
    let lines = TextLines::open(&args.file, MAX_LINE_BYTES)?;
    let mut entries =
        Entries { lines, line: Vec::new(), skips_leased, leased: LeasedKeys::default() };
    let sent = load::send(session, &mut entries, load::length_of(&args.file), &args.sending, mode);
    entries.leased.report(skips_leased);
    sent
}

/// The lines of a file as puts.
struct Entries {
    lines: TextLines,
    /// The last line that was read.
    line: Vec<u8>,
    skips_leased: bool,
    leased: LeasedKeys,
}

impl Entries {
    fn put(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        let ([key, value], had_lease) =
            line::decode(&self.line).map_err(|why| why + self.lines.lone_returns(&self.line))?;
        // The client would refuse the whole batch, without the number of the line.
        if key.starts_with(RESERVED_KEY_PREFIX) {
            return Err(BatchError::ReservedKey.to_string());
        }
        if had_lease {
            self.leased.add(&key);
        }
        batch.put(&key, &value).map_err(|error| error.to_string())
    }
}

impl Source for Entries {
    fn next_row(&mut self) -> Result<Option<u64>, String> {
        while self.lines.next(&mut self.line)? {
            if self.skips_leased
                && let Ok(([key, _], true)) = line::decode(&self.line)
            {
                self.leased.add(&key);
            } else if !self.line.trim_ascii().is_empty() {
                return Ok(Some(self.lines.number()));
            }
        }
        Ok(None)
    }

    fn add_to(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        self.put(batch).map_err(|why| self.lines.at(&why))
    }

    fn row_end(&self) -> (u64, u64) {
        (self.lines.number(), self.lines.position())
    }

    /// A line has only one meaning, so there is nothing to warn of.
    fn remarks(&self) -> Vec<String> {
        Vec::new()
    }
}
