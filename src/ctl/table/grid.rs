//! [`Grid`]: rows under a header, as aligned columns or as CSV.

use super::csv;
use super::visible::visible;
use beachdb_client::table::Row;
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

/// Prints a header and the rows of a table in one [`Style`].
pub struct Grid<'a> {
    style: Style,
    names: &'a [String],
    /// Of each column, in the cells of a terminal.
    widths: Vec<usize>,
}

impl<'a> Grid<'a> {
    /// A grid with these columns.
    pub fn new(style: Style, names: &'a [String]) -> Self {
        let widths = names.iter().map(|name| visible(name).width()).collect();
        Self { style, names, widths }
    }

    /// Widens the columns for a row. Aligned rows are measured before the header is written.
    pub fn measure(&mut self, row: &Row) {
        for (at, cell) in self.cells(row).iter().enumerate() {
            self.widths[at] = self.widths[at].max(cell.width().min(MAX_ALIGNED_WIDTH));
        }
    }

    /// Writes the names of the columns.
    pub fn write_header(&self, out: &mut impl Write) -> io::Result<()> {
        self.write_line(out, self.names.iter().map(|name| self.text(name)))
    }

    /// Writes a row.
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
        self.names.iter().map(|name| self.cell(values.get(name.as_str()).copied())).collect()
    }

    fn cell(&self, value: Option<&RawValue>) -> String {
        let json = value.map_or("null", RawValue::get);
        match json.as_bytes().first() {
            Some(b'n') => String::new(),
            Some(b'"') => {
                self.text(serde_json::from_str::<String>(json).as_deref().unwrap_or(json))
            }
            Some(b'{' | b'[') => self.text(json),
            _ => json.to_owned(),
        }
    }

    fn text(&self, text: &str) -> String {
        match self.style {
            Style::Aligned => visible(text).into_owned(),
            Style::Csv { is_terminal: true } => csv::text_cell(&visible(text)).into_owned(),
            Style::Csv { is_terminal: false } => csv::text_cell(text).into_owned(),
        }
    }
}
