//! [`Layout`]: the separator, the header, and the column names of a CSV file.
//!
//! The header is the first record that names every part of the table's key, unless that record is
//! a line of metadata above a wider table. The header also determines the separator.

use super::cells;
use super::csv::{self, Cell};
use crate::bulk::input::Input;
use crate::bulk::warnings::{Warnings, excerpt};
use crate::cli::table_args::{Csv, HEAD_LINES, Quotes};
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_client::table::Table;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Longest row of a file. It allows for doubled quotes, and for the escapes of a key.
pub const MAX_ROW_BYTES: usize = 2 * MAX_VALUE_BYTES + 6 * MAX_KEY_BYTES;

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// The header begins within so many bytes.
const HEAD_BYTES: usize = 1 << 20;
/// The name in `--columns` of a column that is not loaded.
const SKIPPED: &str = "-";

/// What the first lines of a file show about its rows.
#[derive(Clone)]
pub struct Layout {
    pub separator: char,
    /// For each column, whether its name has the quotes of a [typed](super::csv) column.
    pub typed: Vec<bool>,
    row_mark: Option<RowMark>,
    /// The header has a name without quotes.
    pub has_plain_name: bool,
    /// The line and the cells of the header, if the file has one.
    pub header: Option<(usize, Vec<String>)>,
    /// The lines before this one are the title and the header.
    pub first_row_line: u64,
    /// The name of each column; `None` if the column is skipped. Columns of the key are spelled as
    /// in the table's description.
    pub names: Vec<Option<String>>,
    /// The cells that each row must have. Columns after them have no name in the header.
    pub width: usize,
    /// The lines that are skipped, and doubts about the header.
    pub warnings: Warnings,
}

/// A record near the top of the file, as one separator splits it.
struct Candidate {
    /// The index of its first line, and of the line after its last one.
    line: usize,
    end: usize,
    separator: char,
    cells: Vec<String>,
    /// For each cell, whether it is in quotes.
    quoted: Vec<bool>,
}

impl Candidate {
    /// Each cell, and whether it has needless quotes.
    fn marked(&self) -> impl Iterator<Item = (&str, bool)> {
        let is_needless = |text| !csv::needs_quotes(text, self.separator);
        self.quoted_cells().map(move |(text, quoted)| (text, quoted && is_needless(text)))
    }

    /// Each cell, and whether it is in quotes.
    fn quoted_cells(&self) -> impl Iterator<Item = (&str, bool)> + Clone {
        self.cells.iter().map(String::as_str).zip(self.quoted.iter().copied())
    }
}

/// The first lines of a file.
struct Head<'a> {
    lines: Vec<String>,
    args: &'a Csv,
    table: &'a Table,
}

impl Layout {
    /// Reads the first lines of the file.
    pub fn find(input: &Input, table: &Table, args: &Csv) -> Result<Self, String> {
        let head = Head { lines: first_lines(input)?, args, table };
        let Some(first) = head.lines.iter().position(|line| !line.trim().is_empty()) else {
            return Err(format!("{} is empty", input.name));
        };
        let lines = match args.header_line {
            Some(0) if args.columns.is_empty() => {
                return Err("--header-line 0 needs --columns, which names the columns".into());
            }
            Some(0) => first..first + 1,
            Some(line) if line as usize > head.lines.len() => {
                return Err(format!("{} has no header in line {line}", input.name));
            }
            Some(line) => line as usize - 1..line as usize,
            None if args.columns.is_empty() => first..head.lines.len(),
            None => first..first + 1,
        };
        let records: Vec<Candidate> = lines.flat_map(|line| head.candidates(line)).collect();
        let found = match args.columns.is_empty() {
            true => head.layout_by_header(&records, first),
            false => head.layout_by_columns(&records),
        };
        found.map_err(|why| format!("{}: {why}", input.name))
    }

    /// Whether a record below the header repeats it, as in files that were joined. If the header
    /// has only one name, the record is a row.
    pub fn repeats_header(&self, table: &Table, cells: &[Cell]) -> Result<bool, &'static str> {
        let Some((_, header)) = &self.header else { return Ok(false) };
        let names = || header.iter().filter(|name| !name.is_empty());
        let is_there = |name: &String| cells.iter().any(|cell| same_name(cell.text, name));
        let is_marked = || {
            let quoted = cells.iter().map(|cell| (cell.text, cell.is_quoted));
            self.row_mark.is_some_and(|mark| mark.is_on(table, quoted))
        };
        // `table scan` writes such a row, and so does a writer that quotes every name of a header.
        let is_ambiguous = || {
            let needs_quotes = |cell: &Cell| super::csv::text_cell(cell.text) != cell.text;
            let as_scanned = |cell: &Cell| {
                cell.is_quoted && (is_key_name(table, cell.text) || needs_quotes(cell))
            };
            let mut keys = cells.iter().filter(|cell| is_key_name(table, cell.text));
            match self.row_mark {
                None => keys.all(|key| key.is_quoted && needs_quotes(key)),
                Some(_) => {
                    !is_marked() && cells.iter().all(as_scanned) && keys.count() < cells.len()
                }
            }
        };
        match names().all(is_there) && names().nth(1).is_some() {
            true if same_names(header, cells) && is_ambiguous() => Err(
                "this line may be a row or a repeated header; remove it, and if it is a row, store it with `table put`",
            ),
            true if same_names(header, cells) => Ok(!is_marked()),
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
                excerpt(cells[0].text)
            )),
            count if width(cells) > self.names.len() => Err(self.too_wide(count)),
            _ => Ok(()),
        }
    }

    /// What is wrong with a row of so many cells.
    pub fn too_wide(&self, count: usize) -> String {
        let expected = self.names.len();
        let separator = self.separator;
        format!(
            "expected {expected} cells, but found {count}; a cell that contains {separator:?} needs quotes"
        )
    }
}

impl Head<'_> {
    /// The record that begins in a line, with each separator.
    fn candidates(&self, line: usize) -> Vec<Candidate> {
        let separators = self.args.separator.map_or(SEPARATORS.to_vec(), |given| vec![given]);
        separators.into_iter().filter_map(|separator| self.record(line, separator)).collect()
    }

    fn record(&self, line: usize, separator: char) -> Option<Candidate> {
        let mut record = csv::record(separator, self.args.quotes != Some(Quotes::Keep));
        let more_lines = self.lines.get(line..)?.iter().position(|text| {
            record.add_line(text.as_bytes());
            !record.is_open()
        })?;
        let cells = csv::cells(&record).ok()?;
        Some(Candidate {
            line,
            end: line + more_lines + 1,
            separator,
            quoted: cells.iter().map(|cell| cell.is_quoted).collect(),
            cells: cells.iter().map(|cell| cell.text.to_owned()).collect(),
        })
    }

    /// `records` are sorted by their lines. `first` is the first line that is not blank.
    fn layout_by_header(&self, records: &[Candidate], first: usize) -> Result<Layout, String> {
        let key = self.table.key();
        let names_key = |row: &&Candidate| {
            key.iter().all(|part| row.cells.iter().any(|cell| same_name(cell, &part.name)))
        };
        let lines = records.chunk_by(|one, other| one.line == other.line);
        let mut headers = lines.filter_map(|readings| widest(readings.iter().filter(names_key)));
        let Some(mut header) = headers.next() else {
            let cells = widest(records.iter()).map(|row| {
                Vec::from_iter(row.cells.iter().map(String::as_str).filter(|cell| !cell.is_empty()))
            });
            return Err(format!(
                "no header names the key's parts ({}); the widest of the first rows is {}. For a file without a header, use --columns; \
                 for an unusual separator, use --separator",
                self.table.key_text(),
                excerpt(&cells.map_or_else(|| self.lines[first].clone(), |cells| cells.join(", ")))
            ));
        };
        let both = |one: &Candidate, other: usize| {
            let one = one.line + 1;
            Err(format!("both line {one} and line {other} could be the header; use --header-line"))
        };
        let mut doubt = None;
        for rival in headers {
            if same_names(&header.cells, &rival.cells)
                || is_in_a_cell(header, rival, records)
                || fits(header, rival)
                    && self
                        .row_mark(header)
                        .is_some_and(|mark| mark.is_on(self.table, rival.quoted_cells()))
            {
                continue;
            }
            let width_at = |line| {
                let is_it = |row: &&Candidate| row.line == line && row.separator == rival.separator;
                records.iter().find(is_it).map(|row| width(&row.cells))
            };
            let own = width(&header.cells);
            let other = width(&rival.cells);
            let above = width_at(rival.line - 1).unwrap_or(own);
            // A spreadsheet pads a line of details with empty cells, so the wider table fits below.
            let begins_wider_rows = above <= own && width_at(rival.end).is_none_or(|w| w > own);
            // A line of details, such as `Sorted by,id`, usually begins with a label.
            let [is_key_first, is_rivals_key_first] =
                [header, rival].map(|row| self.is_key(&row.cells[0]));
            let has_number = self.has_number_as_key(header, rival);
            let may_be_row = above > 0 && (other <= own || is_key_first && !is_rivals_key_first);
            if may_be_row && has_number && !is_rivals_key_first {
                continue;
            }
            let is_row = may_be_row && (has_number || self.is_spelled_worse(header, rival));
            let follows_label =
                rival.line == header.end && is_rivals_key_first && !is_key_first && !has_number;
            if other > own && !is_row && (above == 0 || begins_wider_rows || !fits(header, rival)) {
                header = rival;
                doubt = None;
            } else if other == own && (above == 0 || follows_label) {
                return both(header, rival.line + 1);
            } else if other >= own {
                doubt.get_or_insert(rival.line + 1);
            }
        }
        let mut layout = self.layout(header, true, &header.cells)?;
        if let Some(line) = doubt {
            if !self.is_key(&header.cells[0]) {
                return both(header, line);
            }
            layout.warnings.push(format!(
                "line {line} also names the key, and is loaded as a row; if it is the header, use --header-line {line}"
            ));
        }
        Ok(layout)
    }

    fn is_key(&self, name: &str) -> bool {
        is_key_name(self.table, name)
    }

    /// How `table scan` would have marked a row that names the key, if it has written this header.
    fn row_mark(&self, header: &Candidate) -> Option<RowMark> {
        let mut cells = header.quoted_cells();
        let has_plain_key = cells.any(|(name, quoted)| self.is_key(name) && !quoted);
        has_plain_key.then(|| RowMark { has_typed_column: header.marked().any(|(_, is)| is) })
    }

    /// Whether `rival` has a number where `header` names the key, as in `2,ID,Boise`.
    fn has_number_as_key(&self, header: &Candidate, rival: &Candidate) -> bool {
        header.cells.iter().zip(&rival.cells).any(|(name, cell)| {
            self.is_key(name)
                && cells::DECIMALS.iter().any(|mark| cells::number(cell, *mark).is_some())
        })
    }

    /// Whether only `header` spells the key exactly, and `rival` fits below it.
    fn is_spelled_worse(&self, header: &Candidate, rival: &Candidate) -> bool {
        let key = self.table.key();
        let is_exact = |row: &Candidate| key.iter().all(|part| row.cells.contains(&part.name));
        is_exact(header) && !is_exact(rival) && fits(header, rival)
    }

    /// `records` are the readings of the first line.
    fn layout_by_columns(&self, records: &[Candidate]) -> Result<Layout, String> {
        let Csv { columns, header_line, .. } = self.args;
        let count = columns.len();
        let most = records.iter().map(|row| row.cells.len()).max().unwrap_or(0);
        let fits = |row: &&Candidate| row.cells.len() >= count && width(&row.cells) <= count;
        let mut fitting = records.iter().filter(fits);
        let row = fitting.next();
        let row = row.ok_or_else(|| {
            format!("the first row has {most} cells, but --columns names {count}")
        })?;
        if let Some(rival) = fitting.find(|rival| rival.separator != row.separator && count > 1) {
            let one = row.separator;
            let other = rival.separator;
            return Err(format!(
                "both {one:?} and {other:?} could be the separator; use --separator"
            ));
        }
        let is_named = |(name, cell): (&String, &String)| name == SKIPPED || same_name(name, cell);
        let has_names = columns.iter().zip(&row.cells).all(is_named);
        // One name proves little: `ID,Idaho` may be a row.
        let compared = columns.iter().filter(|name| *name != SKIPPED).count();
        if has_names && header_line.is_none() && compared < 2 {
            let (line, text) = (row.line + 1, excerpt(&self.lines[row.line]));
            return Err(format!(
                "line {line}, {text}, may be a header or a row; use --header-line {line} or --header-line 0"
            ));
        }
        self.layout(row, header_line.map_or(has_names, |line| line > 0), columns)
    }

    /// The layout of a file whose header, or whose first row, is `top`.
    fn layout(&self, top: &Candidate, is_header: bool, names: &[String]) -> Result<Layout, String> {
        let mut warnings = Warnings::default();
        let title = self.lines[..top.line].iter();
        for line in title.filter(|line| !line.trim_matches([top.separator, ' ']).is_empty()) {
            warnings.add("if that is wrong, use --header-line", 0, || {
                let header = top.line + 1;
                let line = excerpt(line);
                format!("the lines above line {header} are skipped, such as {line}")
            });
        }
        // Many writers put quotes around all names, so that marks nothing.
        let has_marks =
            is_header && top.marked().any(|(name, marked)| self.is_key(name) && !marked);
        Ok(Layout {
            separator: top.separator,
            typed: if has_marks { top.quoted.clone() } else { Vec::new() },
            row_mark: self.row_mark(top),
            has_plain_name: is_header && has_plain_cell(top.quoted_cells()),
            header: is_header.then(|| (top.line + 1, top.cells.clone())),
            first_row_line: 1 + if is_header { top.end } else { top.line } as u64,
            names: self.column_names(names, has_marks && self.args.columns.is_empty())?,
            width: width(names),
            warnings,
        })
    }

    fn column_names(
        &self,
        written: &[String],
        has_marks: bool,
    ) -> Result<Vec<Option<String>>, String> {
        let name = |(at, name): (usize, &String)| match name.trim() {
            _ if let Some(exact) = csv::unguarded_name(name).filter(|_| has_marks) => {
                Some(exact.to_owned())
            }
            "" => Some(format!("column_{}", at + 1)),
            SKIPPED if !self.args.columns.is_empty() => None,
            name => Some(name.to_owned()),
        };
        let mut names: Vec<Option<String>> = written.iter().enumerate().map(name).collect();
        let key = self.table.key();
        for part in key {
            if names.iter().flatten().any(|name| *name == part.name) {
                continue;
            }
            let is_free = |name: &String| key.iter().all(|other| other.name != *name);
            let similar = names
                .iter_mut()
                .flatten()
                .find(|name| is_free(name) && same_name(name, &part.name));
            let missing = || format!("no column has the name of the key's part {:?}", part.name);
            similar.ok_or_else(missing)?.clone_from(&part.name);
        }
        let mut seen = BTreeSet::new();
        if let Some(twice) = names.iter().flatten().find(|name| !seen.insert(*name)) {
            return Err(format!("two columns have the name {twice:?}; rename one of them"));
        }
        Ok(names)
    }
}

fn first_lines(input: &Input) -> Result<Vec<String>, String> {
    let mut lines = input.lines(MAX_ROW_BYTES)?;
    let mut head = Vec::new();
    let mut bytes = 0;
    while head.len() < HEAD_LINES && bytes < HEAD_BYTES && lines.advance()? {
        bytes += lines.text().len();
        head.push(lines.text().to_owned());
    }
    Ok(head)
}

/// Whether a text names a part of the table's key.
pub fn is_key_name(table: &Table, text: &str) -> bool {
    table.key().iter().any(|part| same_name(text, &part.name))
}

/// `table scan` tells a row from the header by quotes around the names of the key.
#[derive(Clone, Copy)]
struct RowMark {
    /// The header has quotes that only `table scan` writes.
    has_typed_column: bool,
}

impl RowMark {
    /// Whether a record has the mark. Another writer's header may have quotes around all names.
    fn is_on<'a>(
        self,
        table: &Table,
        cells: impl Iterator<Item = (&'a str, bool)> + Clone,
    ) -> bool {
        cells.clone().all(|(text, is_quoted)| is_quoted || !is_key_name(table, text))
            && (self.has_typed_column || has_plain_cell(cells))
    }
}

fn has_plain_cell<'a>(mut cells: impl Iterator<Item = (&'a str, bool)>) -> bool {
    cells.any(|(text, is_quoted)| !is_quoted && !text.is_empty())
}

/// The first of the records with the most cells.
fn widest<'a>(records: impl Iterator<Item = &'a Candidate>) -> Option<&'a Candidate> {
    records.min_by_key(|row| Reverse(width(&row.cells)))
}

/// Whether `rival` is only text in the cells of a row below `header`: it is within quotes, or it
/// has another separator, and its line is a complete row.
fn is_in_a_cell(header: &Candidate, rival: &Candidate, records: &[Candidate]) -> bool {
    let columns = width(&header.cells);
    let is_list = rival.separator != header.separator && columns > 1;
    records.iter().filter(|row| row.separator == header.separator).any(|row| {
        let is_quoted = (header.line..rival.line).contains(&row.line) && row.end > rival.line;
        let is_complete = row.cells.len() >= columns && fits(header, row);
        is_quoted || is_list && row.line == rival.line && is_complete
    })
}

/// Whether the header has a column for each cell of a record.
fn fits(header: &Candidate, row: &Candidate) -> bool {
    row.separator == header.separator && width(&row.cells) <= header.cells.len()
}

fn same_names(one: &[String], other: &[impl AsRef<str>]) -> bool {
    width(one) == width(other)
        && one.iter().zip(other).all(|(one, other)| same_name(one, other.as_ref()))
}

/// Compares names without their case and their outer spaces.
pub fn same_name(one: &str, other: &str) -> bool {
    // This runs for each cell of a file, and the first letters usually decide.
    if let (Some(one), Some(other)) = (one.bytes().next(), other.bytes().next())
        && one.is_ascii_graphic()
        && other.is_ascii_graphic()
        && !one.eq_ignore_ascii_case(&other)
    {
        return false;
    }
    let [one, other] = [one, other].map(|name| name.trim().chars().flat_map(char::to_lowercase));
    one.eq(other)
}

/// The number of cells, without the empty ones at the end.
fn width(cells: &[impl AsRef<str>]) -> usize {
    cells.iter().rposition(|cell| !cell.as_ref().is_empty()).map_or(0, |last| last + 1)
}
