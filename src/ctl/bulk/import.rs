//! import: writes the lines of [`export`](crate::bulk::export) as [`load`] does.

use super::chunks::{Chunks, FileRow, Format};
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

pub fn run(session: &mut Session, args: &Import) -> Result<(), Failure> {
    let mode = if args.if_absent { Mode::ImportAbsent } else { Mode::Import };
    load::check_usage(session, &args.sending, mode)?;
    let input = Input::open(&args.file, args.encoded.decoding(false)).map_err(refused)?;
    check(&input, args).map_err(refused)?;

    let lines = input.lines(MAX_LINE_BYTES).map_err(refused)?;
    let entries = Box::new(Entries { args, skipped: LeasedKeys::default() });
    load::send(session, Chunks::new(lines, entries, &args.sending), input.bytes, mode)
}

fn check(input: &Input, args: &Import) -> Result<(), String> {
    let mut lines = input.lines(MAX_LINE_BYTES)?;
    let mut entries = Entries { args, skipped: LeasedKeys::default() };
    let mut progress = Progress::new("import", "checked", Some(input.bytes));
    let (mut row, mut batch) = (FileRow::default(), WriteBatch::new());
    while entries.next_row(&mut lines, &mut row)? {
        batch.clear();
        row.add_to(&mut batch, &lines)?;
        progress.follow(&lines);
    }
    drop(progress);
    entries.skipped.report(true);
    Ok(())
}

/// Reads the lines of an export.
struct Entries<'a> {
    args: &'a Import,
    skipped: LeasedKeys,
}

impl Entries<'_> {
    /// Reads a line into `row`, and returns whether it is imported.
    fn decode(&mut self, line: &[u8], row: &mut FileRow) -> Result<bool, String> {
        let leased;
        ([row.key, row.value], leased) = line::decode(line)?;
        let key = &row.key;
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

impl Format for Entries<'_> {
    fn next_row(&mut self, lines: &mut TextLines, row: &mut FileRow) -> Result<bool, String> {
        while lines.advance()? {
            row.line = lines.number();
            let is_skipped =
                row.line < self.args.sending.resume_from || lines.line().trim_ascii().is_empty();
            if !is_skipped && self.decode(lines.line(), row).map_err(|why| lines.at(&why))? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
