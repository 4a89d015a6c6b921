//! [`Layout`]: the separator, the header, and the column names of a CSV file.
//!
//! The header is the record that names every part of the table's key. This also shows the separator, and which lines above it are a title.

use super::args::Csv;
use super::csv::{self, Cell};
use super::input::Input;
use super::parts::excerpt;
use beachdb_client::table::Table;
use std::cmp::Reverse;
use std::collections::BTreeSet;

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// The header begins within so many lines, and so many bytes.
pub const HEAD_LINES: usize = 50;
const HEAD_BYTES: usize = 1 << 20;
/// The name of a column that is not loaded.
const SKIPPED: &str = "-";

/// See the module.
pub struct Layout {
    /// The character between cells.
    pub separator: char,
    /// Lines above the header, or above the first row.
    pub title_lines: usize,
    /// Its cells, if the file has a header.
    pub header: Option<Vec<Cell>>,
    /// The name of each column; `None` if the column is skipped. Columns of the key are spelled as in the table's description.
    pub names: Vec<Option<String>>,
    /// The cells that each row must have. Columns after them have no name in the header.
    pub width: usize,
}

/// A record near the top of the file, as one separator splits it.
struct Candidate {
    line: usize,
    separator: char,
    cells: Vec<Cell>,
}

impl Layout {
    /// Reads the first lines of the file.
    pub fn find(input: &Input, table: &Table, args: &Csv) -> Result<Self, String> {
        let head = head(input)?;
        let Some(first) = head.iter().position(|line| !line.trim().is_empty()) else {
            return Err(format!("{} is empty", input.name));
        };
        let separators = args.separator.map_or(SEPARATORS.to_vec(), |given| vec![given]);
        let lines = match args.header_line {
            Some(line) if line as usize > head.len() => {
                return Err(format!("{} has no header in line {line}", input.name));
            }
            Some(line) => line as usize - 1..line as usize,
            None if args.columns.is_empty() => first..head.len(),
            None => first..first + 1,
        };
        let records: Vec<Candidate> =
            lines.flat_map(|line| candidates(&head, line, &separators)).collect();
        let found = match args.columns.is_empty() {
            true => Self::by_header(records, &head[first], table),
            false => Self::by_columns(records, args, table),
        };
        found.map_err(|why| format!("{}: {why}", input.name))
    }

    fn by_header(mut records: Vec<Candidate>, first: &str, table: &Table) -> Result<Self, String> {
        // A line of details above the table may also name the key, but it has fewer cells.
        records.sort_by_key(|row| Reverse(width(&row.cells)));
        let mut headers = records.iter().filter(|row| names_key(&row.cells, table));
        let Some(header) = headers.next() else {
            let widest = records.first().map(|row| row.cells.iter().flatten().cloned().collect());
            let cells: Vec<String> = widest.unwrap_or_else(|| vec![first.to_owned()]);
            return Err(format!(
                "no header names the key's parts ({}); the widest of the first rows is {}. For a file without a header, use --columns; \
                 for an unusual separator, use --separator",
                table.key_text(),
                excerpt(&cells.join(", "))
            ));
        };
        let is_rival = |row: &&Candidate| {
            width(&row.cells) == width(&header.cells) && !same_names(&row.cells, &header.cells)
        };
        if let Some(rival) = headers.find(is_rival) {
            let (one, other) = (header.line + 1, rival.line + 1);
            return Err(format!(
                "both line {one} and line {other} could be the header; use --header-line"
            ));
        }
        Self::new(header.line, header.separator, Some(header.cells.clone()), &header.cells, table)
    }

    /// `records` are the first line, as each separator splits it.
    fn by_columns(records: Vec<Candidate>, args: &Csv, table: &Table) -> Result<Self, String> {
        let count = args.columns.len();
        let most = records.iter().map(|row| row.cells.len()).max().unwrap_or(0);
        let fits = |row: &Candidate| row.cells.len() >= count && width(&row.cells) <= count;
        let mut fitting = records.into_iter().filter(fits);
        let row = fitting.next();
        let row = row.ok_or_else(|| {
            format!("the first row has {most} cells, but --columns names {count}")
        })?;
        if let Some(rival) = fitting.next().filter(|_| count > 1) {
            let (one, other) = (row.separator, rival.separator);
            return Err(format!(
                "both {one:?} and {other:?} could be the separator; use --separator"
            ));
        }
        let is_named = |(name, cell): (&String, &Cell)| {
            name == SKIPPED || same_name(name, cell.as_deref().unwrap_or_default())
        };
        let has_header =
            args.header_line.is_some() || args.columns.iter().zip(&row.cells).all(is_named);
        let names: Vec<Cell> = args.columns.iter().cloned().map(Some).collect();
        let header = has_header.then_some(row.cells);
        let mut layout = Self::new(row.line, row.separator, header, &names, table)?;
        layout.names.iter_mut().for_each(|name| drop(name.take_if(|name| name == SKIPPED)));
        Ok(layout)
    }

    /// Whether a record below the header repeats it, as in files that were joined. If the header has only one name, the record is a row.
    pub fn repeats_header(&self, cells: &[Cell]) -> Result<bool, &'static str> {
        let header = self.header.as_deref().unwrap_or_default();
        let mut names = header.iter().flatten().filter(|name| !name.is_empty());
        let is_there = |name: &String| cells.iter().flatten().any(|cell| same_name(cell, name));
        match names.clone().nth(1).is_some() && names.all(is_there) {
            true if same_names(header, cells) => Ok(true),
            true => Err(
                "the header is repeated with different columns; split the file here, and load each file separately",
            ),
            false => Ok(false),
        }
    }

    /// Fails if a row has too few cells, or data after its last column.
    pub fn check_width(&self, cells: &[Cell]) -> Result<(), String> {
        match cells.len() {
            count if count < self.width => Err(format!(
                "expected {} cells, but found {count}; the row begins with {}",
                self.width,
                excerpt(cells[0].as_deref().unwrap_or_default())
            )),
            count if width(cells) > self.names.len() => Err(self.too_wide(count)),
            _ => Ok(()),
        }
    }

    /// What is wrong with a row of so many cells.
    pub fn too_wide(&self, count: usize) -> String {
        let (expected, separator) = (self.names.len(), self.separator);
        format!(
            "expected {expected} cells, but found {count}; a cell that contains {separator:?} needs quotes"
        )
    }

    fn new(
        title_lines: usize,
        separator: char,
        header: Option<Vec<Cell>>,
        cells: &[Cell],
        table: &Table,
    ) -> Result<Self, String> {
        let mut names: Vec<String> = Vec::new();
        for (at, cell) in cells.iter().enumerate() {
            let name = cell.as_deref().map(str::trim).filter(|name| !name.is_empty());
            names.push(name.map_or_else(|| format!("column_{}", at + 1), str::to_owned));
        }
        for part in table.key() {
            let is_free = |name: &String| table.key().iter().all(|other| other.name != *name);
            let exact = names.iter().position(|name| *name == part.name);
            let at = exact.or_else(|| {
                names.iter().position(|name| is_free(name) && same_name(name, &part.name))
            });
            let missing = || format!("no column has the name of the key's part {:?}", part.name);
            names[at.ok_or_else(missing)?].clone_from(&part.name);
        }
        let mut seen = BTreeSet::new();
        if let Some(twice) = names.iter().find(|name| *name != SKIPPED && !seen.insert(*name)) {
            return Err(format!("two columns have the name {twice:?}; rename one of them"));
        }
        let names = names.into_iter().map(Some).collect();
        Ok(Self { separator, title_lines, header, names, width: width(cells) })
    }
}

fn head(input: &Input) -> Result<Vec<String>, String> {
    let (mut lines, mut head, mut bytes) = (input.lines()?, Vec::new(), 0);
    while head.len() < HEAD_LINES
        && bytes < HEAD_BYTES
        && let Some(line) = lines.next_line()?
    {
        bytes += line.len();
        head.push(line);
    }
    Ok(head)
}

fn candidates(
    head: &[String],
    line: usize,
    separators: &[char],
) -> impl Iterator<Item = Candidate> {
    separators.iter().filter_map(move |&separator| {
        let mut later = head[line + 1..].iter().cloned();
        let cells = csv::record(head[line].clone(), separator, || Ok(later.next())).ok()?;
        Some(Candidate { line, separator, cells })
    })
}

fn names_key(cells: &[Cell], table: &Table) -> bool {
    table.key().iter().all(|part| cells.iter().flatten().any(|cell| same_name(cell, &part.name)))
}

fn same_names(one: &[Cell], other: &[Cell]) -> bool {
    let is_same = |(one, other): (&Cell, &Cell)| {
        same_name(one.as_deref().unwrap_or_default(), other.as_deref().unwrap_or_default())
    };
    width(one) == width(other) && one.iter().zip(other).all(is_same)
}

/// Compares names without their case and their outer spaces.
pub fn same_name(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.trim().chars().flat_map(char::to_lowercase));
    one.eq(other)
}

/// Whether a cell has no text.
pub fn is_empty(cell: &Cell) -> bool {
    cell.as_ref().is_none_or(String::is_empty)
}

/// The number of cells, without the empty ones at the end.
fn width(cells: &[Cell]) -> usize {
    cells.iter().rposition(|cell| !is_empty(cell)).map_or(0, |last| last + 1)
}
