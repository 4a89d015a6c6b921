//! [`Grid`]: rows under a header, as aligned columns or as CSV.

use super::layout::is_key_name;
use super::visible::visible;
use super::{cells, csv};
use crate::cli::table_args::Decimal;
use beachdb_client::table::{Row, Table};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{self, Write};
use unicode_width::UnicodeWidthStr;

/// A longer cell is printed whole, but the other rows are not padded to its width.
const MAX_ALIGNED_WIDTH: usize = 80;

/// How the cells are separated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// By spaces. Control and invisible characters become escapes.
    Aligned,
    /// By commas. Control and invisible characters become escapes only on a terminal.
    Csv { is_terminal: bool },
}

/// What the values of a column that is not a part of the key have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Number,
    Boolean,
    /// A loader could not find their types without [marks](super::csv).
    Typed,
}

/// The kind of each column.
#[derive(Default)]
pub struct Kinds(BTreeMap<String, Kind>);

impl Kinds {
    /// Adds the values of a row.
    pub fn add(&mut self, table: &Table, row: &Row) {
        for (name, value) in row.columns() {
            let json = value.get();
            let kind = match json.as_bytes()[0] {
                b'n' => continue,
                _ if table.key().iter().any(|part| part.name == name) => continue,
                b'"' if json.contains(',') && cells::is_convertible(json.trim_matches('"')) => {
                    Kind::Typed
                }
                b'"' => Kind::Text,
                b't' | b'f' => Kind::Boolean,
                _ if cells::number(json, Decimal::Point).is_some() => Kind::Number,
                _ => Kind::Typed,
            };
            match self.0.get_mut(name) {
                Some(known) if *known != kind => *known = Kind::Typed,
                Some(_) => {}
                // A name with quotes looks like that of a typed column.
                None if csv::text_cell(name) != name || csv::guarded_name(name) != name => {
                    self.0.insert(name.into(), Kind::Typed);
                }
                None => drop(self.0.insert(name.into(), kind)),
            }
        }
    }
}

/// Prints a header and the rows of a table in one [`Style`].
pub struct Grid<'a> {
    style: Style,
    table: &'a Table,
    names: &'a [String],
    /// Of each column, in the cells of a terminal.
    widths: Vec<usize>,
    kinds: Vec<Option<Kind>>,
}

impl<'a> Grid<'a> {
    pub fn new(style: Style, table: &'a Table, names: &'a [String], kinds: &Kinds) -> Self {
        let widths = names.iter().map(|name| visible(name).width()).collect();
        let kinds = names.iter().map(|name| kinds.0.get(name).copied()).collect();
        Self { style, table, names, widths, kinds }
    }

    /// Widens the columns for a row. Aligned rows are measured before the header is written.
    pub fn measure(&mut self, row: &Row) {
        for (at, cell) in self.cells(row).iter().enumerate() {
            self.widths[at] = self.widths[at].max(cell.width().min(MAX_ALIGNED_WIDTH));
        }
    }

    /// Writes the names of the columns.
    pub fn write_header(&self, out: &mut impl Write) -> io::Result<()> {
        let name = |(name, kind): (&String, &Option<Kind>)| match kind {
            Some(Kind::Typed) => self.text(name, |it| csv::quoted_cell(&csv::guarded_name(it))),
            _ => self.text(name, plain_cell),
        };
        self.write_line(out, self.names.iter().zip(&self.kinds).map(name))
    }

    pub fn write_row(&self, out: &mut impl Write, row: &Row) -> io::Result<()> {
        self.write_line(out, self.cells(row).into_iter())
    }

    fn write_line(
        &self,
        out: &mut impl Write,
        cells: impl Iterator<Item = String>,
    ) -> io::Result<()> {
        if self.style != Style::Aligned {
            return writeln!(out, "{}", cells.collect::<Vec<_>>().join(","));
        }
        let mut line = String::new();
        for (cell, width) in cells.zip(&self.widths) {
            line += &cell;
            line += &" ".repeat(width.saturating_sub(cell.width()) + 2);
        }
        writeln!(out, "{}", line.trim_end_matches(' '))
    }

    fn cells(&self, row: &Row) -> Vec<String> {
        let values: BTreeMap<&str, &RawValue> = row.columns().collect();
        let cell = |(name, kind): (&String, &Option<Kind>)| {
            self.cell(values.get(name.as_str()).copied(), *kind)
        };
        self.names.iter().zip(&self.kinds).map(cell).collect()
    }

    fn cell(&self, value: Option<&RawValue>, kind: Option<Kind>) -> String {
        let json = value.map_or("null", RawValue::get);
        match json.as_bytes().first() {
            Some(b'n') => String::new(),
            Some(b'"') => {
                let text = serde_json::from_str::<String>(json);
                let text = text.as_deref().unwrap_or(json);
                match kind {
                    Some(Kind::Typed) => self.text(text, csv::typed_text_cell),
                    Some(_) if cells::is_convertible(text) => self.text(text, csv::quoted_cell),
                    _ if is_key_name(self.table, text) => self.text(text, csv::quoted_cell),
                    _ => self.text(text, plain_cell),
                }
            }
            Some(b'{' | b'[') => self.text(json, csv::quoted_cell),
            _ => json.to_owned(),
        }
    }

    fn text(&self, text: &str, as_cell: fn(&str) -> String) -> String {
        match self.style {
            Style::Aligned => visible(text).into_owned(),
            Style::Csv { is_terminal: true } => as_cell(&visible(text)),
            Style::Csv { is_terminal: false } => as_cell(text),
        }
    }
}

fn plain_cell(text: &str) -> String {
    csv::text_cell(text).into_owned()
}
