//! table create, list, describe, drop; and the commands for one row: put, set, get, del.
//!
//! ```text
//!   file ─┬─► layout ─► first_pass ─► sheet ─┬─► load ─► batches
//!         └─► ndjson ────────────────────────┘
//!   rows ─► print ─► columns, CSV, NDJSON
//! ```

mod cells;
mod csv;
mod first_pass;
mod format;
mod grid;
mod layout;
mod load;
mod ndjson;
mod parts;
mod print;
mod sheet;
#[cfg(test)]
mod tests;
mod visible;

use crate::cli::table_args as args;
use crate::cluster::session::Session;
use crate::keys::outcome::{expected, explain_condition, report_written};
use crate::text::files::read_text;
use crate::text::output::Failure;
use args::Table as Command;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_client::table::{Part, Row, Table, TableError, Writer};
use beachdb_client::{ClientError, Written};
use parts::json_string;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::Path;
use visible::{visible, visible_failure, visible_json};

/// `table list` makes requests for each table, so it stops after this many.
const MAX_LISTED_TABLES: usize = 10_000;

impl From<TableError> for Failure {
    fn from(error: TableError) -> Self {
        match error {
            TableError::Client(error) => Self::Client(error),
            TableError::Invalid(why) => Self::Usage(why),
            TableError::NotFound { .. } => {
                Self::Failed(format!("{error}; see beachctl table list, or beachctl table create"))
            }
            TableError::HasKeys { .. } => {
                Self::Failed(format!("{error}. If these keys are rows, use --adopt"))
            }
            TableError::Contended { .. } => Self::NotServed(error.to_string()),
            error => Self::Failed(error.to_string()),
        }
    }
}

pub fn run(session: &mut Session, command: &Command) -> Result<(), Failure> {
    dispatch(session, command).map_err(visible_failure)
}

fn dispatch(session: &mut Session, command: &Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => {
            let table = Table::new(&args.name, args.key.clone())?;
            let store = if args.adopt { Table::adopt } else { Table::create };
            write(session, |writer| store(&table, writer))
        }
        Command::List => list(session),
        Command::Describe { name } => {
            let table = Table::open(session.regions()?, name)?;
            describe(session, &table)
        }
        Command::Drop { name } => {
            let table = Table::open(session.regions()?, name)?;
            write(session, |writer| table.destroy(writer))
        }
        Command::Put(args) => put(session, args),
        Command::Set(args) => set(session, args),
        Command::Get(args) => get(session, args),
        Command::Del(args) => {
            let table = Table::open(session.regions()?, &args.name)?;
            let key = parts::from_words(&table, &args.parts)?;
            write(session, |writer| table.delete(writer, &key))
        }
        Command::Scan(args) => print::scan(session, args),
        Command::Load(args) => load::run(session, args),
    }
}

/// The first key of the rows whose keys begin with these parts.
pub(crate) fn first_parts(
    session: &mut Session,
    name: &str,
    words: &[String],
) -> Result<Vec<u8>, Failure> {
    let table = Table::open(session.regions()?, name)?;
    if words.len() > table.key().len() {
        return Err(Failure::Usage(format!(
            "expected at most one value for each part of the key ({})",
            visible(&table.key_text())
        )));
    }
    Ok(table.encode_first_parts(&parts::from_words(&table, words)?)?)
}

/// Makes one write, and prints where it is in the log.
fn write(
    session: &mut Session,
    write: impl Fn(&mut dyn Writer) -> Result<Written, TableError>,
) -> Result<(), Failure> {
    let written = write(session.regions()?)?;
    report_written(session, written, 1)
}

fn list(session: &mut Session) -> Result<(), Failure> {
    let mut tables = Vec::new();
    let mut outcome = Ok(());
    for (count, table) in Table::list(session.regions()?).enumerate() {
        match table {
            _ if count == MAX_LISTED_TABLES => {
                outcome = Err(Failure::Failed(format!("the list stops after {count} tables")));
                break;
            }
            Ok(table) => tables.push(table),
            Err(error) => outcome = Err(error.into()),
        }
    }
    tables.iter().try_for_each(|table| describe(session, table))?;
    outcome
}

fn describe(session: &Session, table: &Table) -> Result<(), Failure> {
    let key: Vec<Value> = table
        .key()
        .iter()
        .map(|column| json!({"name": column.name, "type": column.part_type.to_string()}))
        .collect();
    let line = match session.out.json {
        true => visible_json(&json!({"table": table.name(), "key": key})),
        false => format!("{}\t{}", table.name(), visible(&table.key_text())),
    };
    Ok(writeln!(io::stdout(), "{line}")?)
}

fn put(session: &mut Session, args: &args::Put) -> Result<(), Failure> {
    let table = Table::open(session.regions()?, &args.name)?;
    let (words, row) = match (&args.file, args.words.split_last()) {
        (Some(file), _) => (&args.words[..], read_row(file)?),
        (None, Some((row, words))) if words.len() == table.key().len() => {
            (words, Row::parse(row.as_bytes())?)
        }
        (None, _) => return Err(expects(&table, "one JSON object in single quotes")),
    };
    let key = parts::from_words(&table, words)?;
    let mut batch = WriteBatch::new();
    let encoded = table.encode_key(&key)?;
    table.put_in(&mut batch, &key, &row)?;
    if let Some(expect) = expected(&args.conditions) {
        batch.require(&encoded, expect).map_err(ClientError::from)?;
    }
    write(session, |writer| Ok(writer.write(&batch)?))
        .map_err(|failure| explain_condition(failure, &[&encoded]))
}

fn read_row(file: &Path) -> Result<Row, Failure> {
    let json = read_text(file, MAX_VALUE_BYTES)?;
    Row::parse(json.as_bytes()).map_err(|e| Failure::Failed(format!("{}: {e}", file.display())))
}

fn expects(table: &Table, after_key: &str) -> Failure {
    let key = table.key_text();
    Failure::Usage(format!(
        "expected a value for each part of the key ({key}), and then {after_key}"
    ))
}

fn set(session: &mut Session, args: &args::Set) -> Result<(), Failure> {
    let table = Table::open(session.regions()?, &args.name)?;
    let usage = || expects(&table, "COLUMN=VALUE or --unset COLUMN");
    let (words, changes) = args.words.split_at_checked(table.key().len()).ok_or_else(usage)?;
    if changes.is_empty() && args.unset.is_empty() {
        return Err(usage());
    }
    let key = parts::from_words(&table, words)?;
    let mut values = Vec::new();
    for change in changes {
        let change = change.split_once('=').filter(|(column, _)| !column.is_empty());
        let (column, value) = change.ok_or_else(usage)?;
        values.push((column, typed_value(column, value)?));
    }
    let change = |row: &mut Row| {
        args.unset.iter().for_each(|column| drop(row.remove(column)));
        values.iter().for_each(|(column, value)| row.set_json(column, value.clone()));
    };
    write(session, |writer| table.update(writer, &key, change))
}

/// JSON is stored as it is, and other words as text.
fn typed_value(column: &str, word: &str) -> Result<Box<RawValue>, Failure> {
    match serde_json::from_str(word) {
        Ok(json) => Ok(json),
        Err(error) if word.starts_with(['{', '[', '"']) => Err(Failure::Usage(format!(
            "the value of {column:?} begins like JSON, but is not valid: {error}; to store text, write it as a JSON string"
        ))),
        Err(_) => Ok(json_string(word)),
    }
}

fn get(session: &mut Session, args: &args::RowKey) -> Result<(), Failure> {
    let table = Table::open(session.regions()?, &args.name)?;
    let key: Vec<Part> = parts::from_words(&table, &args.parts)?;
    let stored = table.get(session.regions()?, &key)?;
    let mut out = io::stdout().lock();
    let Some(stored) = stored else {
        if session.out.json {
            drop(writeln!(out, "{}", json!({"found": false})));
        }
        let words = args.parts.join(" ");
        eprintln!("beachctl: table {} has no row {}", args.name, visible(&words));
        return Err(Failure::Silent);
    };
    let row = visible_json(&stored.row);
    match session.out.json {
        true => writeln!(out, r#"{{"found":true,"seq":{},"row":{row}}}"#, stored.seq)?,
        false => writeln!(out, "{row}")?,
    }
    Ok(())
}
