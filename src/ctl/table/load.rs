//! table load: checks every row of a file, and then writes them as `load` does.
//!
//! Invariants:
//! - The file is read twice, apart from its first lines. The first reading finds the types, the
//!   errors, and the warnings. The second one only encodes and sends the rows.
//! - Nothing is written if any row is invalid, unless the file changes between the two readings.

use super::format::{Checked, Summary};
use super::grid::{Grid, Kinds, Style};
use super::layout::{Layout, MAX_ROW_BYTES};
use super::visible::{visible, visible_json};
use super::{first_pass, ndjson};
use crate::bulk::chunks::Chunks;
use crate::bulk::input::Input;
use crate::bulk::load::{Mode, check_usage, refused, send};
use crate::bulk::progress::Progress;
use crate::bulk::warnings;
use crate::cli::table_args::{Csv, Load};
use crate::cluster::session::Session;
use crate::text::output::Failure;
use beachdb_client::table::{Row, Table};
use serde_json::{Value, json};
use std::io::{self, Write};

pub fn run(session: &mut Session, args: &Load) -> Result<(), Failure> {
    check_usage(session, &args.sending, Mode::Load)?;
    let table = Table::open(session.regions()?, &args.name)?;
    let input = Input::open(&args.file, args.encoded.decoding(false)).map_err(refused)?;
    let checked = check(&input, &table, args).map_err(refused)?;
    warnings::print(&checked.summary.warnings.lines());
    if args.dry_run {
        return print_dry_run(&checked, &table, session.out.json);
    }
    let lines = input.lines(MAX_ROW_BYTES).map_err(refused)?;
    send(session, Chunks::new(lines, checked.format, &args.sending), input.bytes, Mode::Load)
}

/// Recognizes the file, and reads all of it once.
pub fn check<'a>(input: &Input, table: &'a Table, args: &'a Load) -> Result<Checked<'a>, String> {
    let is_json = args.ndjson || args.csv == Csv::default() && ndjson::is_json(input)?;
    let layout = (!is_json).then(|| Layout::find(input, table, &args.csv)).transpose()?;
    let mut progress = Progress::new("load", "checked", Some(input.bytes));
    let (mut lines, summary) = (input.lines(MAX_ROW_BYTES)?, Summary::new(args.keep_last));
    let mut checked = match layout {
        Some(layout) => {
            first_pass::check(&mut lines, layout, table, &args.csv, summary, &mut progress)?
        }
        None => ndjson::check(&mut lines, table, summary, &mut progress)?,
    };
    checked.summary.keys.check(&input.name)?;
    if checked.summary.rows == 0 {
        checked.summary.warnings.push("the file has no rows".to_owned());
    }
    Ok(checked)
}

fn print_dry_run(checked: &Checked<'_>, table: &Table, is_json: bool) -> Result<(), Failure> {
    let key = table.key().iter();
    let key = key.map(|part| (part.name.clone(), format!("key, {}", part.part_type)));
    let columns: Vec<(String, String)> = key.chain(checked.columns.iter().cloned()).collect();
    let sample = checked.sample_rows(table)?;
    let rows = checked.summary.rows;
    let mut out = io::stdout().lock();
    if is_json {
        let columns: Value =
            columns.iter().map(|(name, t)| json!({"name": name, "type": t})).collect();
        let sample = sample.iter().map(Row::to_string).collect::<Vec<_>>().join(",");
        let format = Value::from(checked.description.as_str());
        let document = format!(
            r#"{{"format":{format},"rows":{rows},"columns":{columns},"sample":[{sample}]}}"#
        );
        return Ok(writeln!(out, "{}", visible_json(&document))?);
    }
    writeln!(out, "format: {}\ncolumns:", checked.description)?;
    for (name, types) in &columns {
        writeln!(out, "  {}: {types}", visible(name))?;
    }
    writeln!(out, "first rows:")?;
    let names: Vec<String> = columns.into_iter().map(|(name, _)| name).collect();
    let mut grid = Grid::new(Style::Aligned, table, &names, &Kinds::default());
    sample.iter().for_each(|row| grid.measure(row));
    grid.write_header(&mut out)?;
    sample.iter().try_for_each(|row| grid.write_row(&mut out, row))?;
    Ok(writeln!(out, "valid rows: {rows}; this is a dry run, so nothing was written")?)
}
