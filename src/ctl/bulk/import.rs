//! import: writes the lines of [`export`](crate::bulk::export) as [`load`] does.

use super::chunks::Source;
use super::export::leases::LeasedKeys;
use super::export::line::{self, Leased, MAX_LINE_BYTES};
use super::input::Input;
use super::load::{self, Mode, refused};
use super::progress::Progress;
use crate::cli::args::Import;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::readable::quote;
use crate::text::text_lines::TextLines;
use beachdb_base::batch::{BatchError, RESERVED_KEY_PREFIX, WriteBatch};

/// `import`.
pub fn run(session: &mut Session, args: &Import) -> Result<(), Failure> {
    let mode = if args.if_absent { Mode::ImportAbsent } else { Mode::Import };
    load::check_usage(session, &args.sending, mode)?;
    let input = Input::open(&args.file, args.encoded.decoding(false)).map_err(refused)?;
    Entries::new(&input, args)?.check(input.bytes).map_err(refused)?;
    load::send(session, &mut Entries::new(&input, args)?, input.bytes, &args.sending, mode)
}

/// The lines of a file as puts.
struct Entries<'a> {
    lines: TextLines,
    args: &'a Import,
    line: Vec<u8>,
    /// The key and the value of the last line.
    entry: [Vec<u8>; 2],
    skipped: LeasedKeys,
}

impl<'a> Entries<'a> {
    fn new(input: &Input, args: &'a Import) -> Result<Self, Failure> {
        let lines = input.lines(MAX_LINE_BYTES).map_err(refused)?;
        let (line, entry, skipped) = Default::default();
        Ok(Self { lines, args, line, entry, skipped })
    }

    fn check(mut self, bytes: u64) -> Result<(), String> {
        let mut progress = Progress::new("checked", Some(bytes)).of_command("import");
        let mut batch = WriteBatch::new();
        while self.next_row()?.is_some() {
            batch.clear();
            self.add_to(&mut batch)?;
            progress.follow(&self.lines);
        }
        drop(progress);
        self.skipped.report(true);
        Ok(())
    }

    /// Reads the last line into `entry`, and returns whether it is imported.
    fn decode(&mut self) -> Result<bool, String> {
        let leased;
        (self.entry, leased) = line::decode(&self.line)?;
        let key = &self.entry[0];
        // The client would refuse the whole batch, without the number of the line.
        if key.starts_with(RESERVED_KEY_PREFIX) {
            return Err(BatchError::ReservedKey.to_string());
        }
        if leased == Leased::No || self.args.drop_leases {
            return Ok(true);
        }
        if leased == Leased::Unknown {
            return Err(format!(
                "the key {} may have had a lease, which export --stale cannot see. An imported key \
                 never expires, so a lock would stay held. Export again without --stale, or use \
                 --drop-leases to make all keys permanent",
                quote(key)
            ));
        }
        if self.args.skip_leased {
            self.skipped.add(key);
            return Ok(false);
        }
        Err(format!(
            "the key {} had a lease. An imported key never expires, so a lock would stay held. Use \
             --skip-leased to leave out such keys, or --drop-leases to make them permanent",
            quote(key)
        ))
    }
}

impl Source for Entries<'_> {
    fn next_row(&mut self) -> Result<Option<u64>, String> {
        while self.lines.next(&mut self.line)? {
            let is_wanted = self.lines.number() >= self.args.sending.resume_from
                && !self.line.trim_ascii().is_empty();
            if is_wanted && self.decode().map_err(|why| self.lines.at(&why))? {
                return Ok(Some(self.lines.number()));
            }
        }
        Ok(None)
    }

    fn add_to(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        let [key, value] = &self.entry;
        batch.put(key, value).map_err(|error| self.lines.at(&error.to_string()))
    }

    fn row_end(&self) -> (u64, u64) {
        (self.lines.number(), self.lines.position())
    }
}
