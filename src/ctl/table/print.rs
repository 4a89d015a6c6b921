//! table scan: rows as aligned columns, CSV, or NDJSON.
//!
//! Columns are not declared, so a header is known only after the last row. Until then the rows wait
//! in memory, or in a temporary file.

use super::grid::{Grid, Kinds, Style};
use super::parts;
use super::visible::visible;
use crate::cli::table_args::Scan;
use crate::cluster::session::Session;
use crate::text::document::Line;
use crate::text::output::Failure;
use beachdb_client::table::{Part, Row, RowRange, Table, TableError};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, BufWriter, IsTerminal, Seek, Write};

/// Most columns under one header.
const MAX_COLUMNS: usize = 4_096;
/// Buffered rows move to a temporary file when they exceed this size.
const SPOOL_MEMORY_BYTES: usize = 16 << 20;
/// Keys that are named if they are not rows.
const MAX_REPORTED_KEYS: u64 = 5;

/// The names of all columns of some rows. A new name follows the column that is before it in its
/// row.
#[derive(Default)]
pub struct ColumnNames {
    pub names: Vec<String>,
    known: BTreeSet<String>,
}

impl ColumnNames {
    /// Adds the columns of a row; `false` if there are too many.
    pub fn add(&mut self, row: &Row) -> bool {
        let mut before = None;
        for (name, _) in row.columns() {
            if !self.known.contains(name) {
                if self.names.len() == MAX_COLUMNS {
                    return false;
                }
                let after = self.names.iter().position(|known| Some(known.as_str()) == before);
                self.names.insert(after.map_or(self.names.len(), |at| at + 1), name.to_owned());
                self.known.insert(name.to_owned());
            }
            before = Some(name);
        }
        true
    }
}

pub fn scan(session: &mut Session, args: &Scan) -> Result<(), Failure> {
    let is_json = session.out.json;
    if is_json && args.csv {
        return Err(Failure::Usage("--csv cannot be used with --json".into()));
    }
    let table = Table::open(session.regions()?, &args.name)?;
    let mut skipped = 0;
    let rows = table.scan(session.regions()?, &range(&table, args)?)?.filter_map(|row| match row {
        Ok(stored) => Some(Ok(selected(with_key(&table, &stored.key, &stored.row), &args.columns))),
        Err(error @ TableError::NotARow { .. }) => {
            skipped += 1;
            if skipped <= MAX_REPORTED_KEYS {
                eprintln!("beachctl: {}", visible(&error.to_string()));
            }
            None
        }
        Err(error) => Some(Err(Failure::from(error))),
    });
    let mut out = BufWriter::new(io::stdout().lock());
    if args.count {
        let count = rows.map(|row| row.map(|_| 1)).sum::<Result<u64, _>>()?;
        writeln!(out, "{count}")?;
    } else if is_json || args.ndjson {
        for row in rows {
            writeln!(out, "{}", Line(&row?))?;
        }
    } else {
        with_header(&mut out, &table, args, rows)?;
    }
    out.flush()?;
    match skipped {
        0 => Ok(()),
        _ => Err(Failure::Failed(format!("keys that are not rows were skipped: {skipped}"))),
    }
}

fn range(table: &Table, args: &Scan) -> Result<RowRange, Failure> {
    let first_parts = parts::from_words(table, &args.parts)?;
    let bound = |word: &Option<String>| {
        let Some(word) = word else { return Ok(None) };
        let whole = "--from and --to apply to the next part of the key, but all parts are given";
        let column = table.key().get(args.parts.len()).ok_or(whole.to_owned());
        column.and_then(|column| parts::from_text(column, word)).map(Some).map_err(Failure::Usage)
    };
    let from = bound(&args.from)?;
    let to = bound(&args.to)?;
    if to.is_some() && from > to {
        let why = "--to is less than --from: --from is the smaller value, even with --reverse";
        return Err(Failure::Usage(why.into()));
    }
    Ok(RowRange { first_parts, from, to, limit: args.limit, reverse: args.reverse })
}

/// A row that begins with the parts of its key.
pub fn with_key(table: &Table, key: &[Part], row: &Row) -> Row {
    let names = table.key().iter().map(|column| column.name.clone());
    let columns = row.columns().map(|(name, value)| (name.to_owned(), value.to_owned()));
    names.zip(key.iter().map(parts::to_json)).chain(columns).collect()
}

fn selected(row: Row, names: &[String]) -> Row {
    let column = |name: &String| Some((name.clone(), row.json(name)?.to_owned()));
    if names.is_empty() { row } else { names.iter().filter_map(column).collect() }
}

fn with_header(
    out: &mut impl Write,
    table: &Table,
    args: &Scan,
    rows: impl Iterator<Item = Result<Row, Failure>>,
) -> Result<(), Failure> {
    let no_spool =
        |e: io::Error| Failure::Failed(format!("cannot use a temporary file in TMPDIR: {e}"));
    let mut spool = BufWriter::new(tempfile::spooled_tempfile(SPOOL_MEMORY_BYTES));
    let mut found = ColumnNames::default();
    let mut kinds = Kinds::default();
    let mut has_rows = false;
    for row in rows {
        let row = row?;
        has_rows = true;
        if !found.add(&row) {
            let why = format!("the rows have more than {MAX_COLUMNS} different columns");
            return Err(Failure::Failed(format!("{why}: use --columns or --ndjson")));
        }
        if args.csv {
            kinds.add(table, &row);
        }
        writeln!(spool, "{row}").map_err(no_spool)?;
    }
    let is_unknown = |name: &&String| has_rows && !found.known.contains(*name);
    for name in args.columns.iter().filter(is_unknown) {
        eprintln!("beachctl: none of these rows has the column {name:?}");
    }
    let key: Vec<String> = table.key().iter().map(|column| column.name.clone()).collect();
    let names = [&args.columns, &found.names].into_iter().find(|names| !names.is_empty());
    let style = match args.csv {
        true => Style::Csv { is_terminal: io::stdout().is_terminal() },
        false => Style::Aligned,
    };
    if args.bom {
        write!(out, "\u{feff}")?;
    }
    let mut spool = spool.into_inner().map_err(|e| no_spool(e.into_error()))?;
    let mut each_row = |visit: &mut dyn FnMut(&Row) -> io::Result<()>| -> Result<(), Failure> {
        spool.rewind().map_err(no_spool)?;
        for line in BufReader::new(&mut spool).lines() {
            visit(&Row::parse(line.map_err(no_spool)?.as_bytes())?)?;
        }
        Ok(())
    };
    let mut grid = Grid::new(style, table, names.unwrap_or(&key), &kinds);
    if style == Style::Aligned {
        each_row(&mut |row| {
            grid.measure(row);
            Ok(())
        })?;
    }
    grid.write_header(out)?;
    each_row(&mut |row| grid.write_row(out, row))
}
