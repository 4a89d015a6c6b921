//! [`Sheet`]: the rows of a CSV file, with the types of its columns.

use super::args::{Csv, Decimal};
use super::cells::{self, ColumnType, Evidence};
use super::csv::{self, Cell};
use super::input::{Input, Lines};
use super::layout::{Layout, is_empty, same_name};
use super::load::{FileRow, Format};
use super::parts;
use beachdb_client::table::{KeyColumn, Part, PartType, Row, Table};

/// What becomes of a column's cells.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Skipped,
    /// The part of the key with this position.
    Key(usize),
    Value(ColumnType),
}

/// See the module.
pub struct Sheet<'a> {
    table: &'a Table,
    args: &'a Csv,
    layout: Layout,
    /// One for each of the layout's names.
    roles: Vec<Role>,
    /// The decimal mark, if `--decimal` or the file's numbers determine one.
    decimal: Option<Decimal>,
    remarks: Vec<String>,
}

impl<'a> Sheet<'a> {
    /// Reads the whole file, to find the type of each column.
    pub fn survey(input: &Input, table: &'a Table, args: &'a Csv) -> Result<Self, String> {
        let layout = Layout::find(input, table, args)?;
        let has =
            |wanted: &String| layout.names.iter().flatten().any(|name| same_name(name, wanted));
        if let Some(unknown) = args.text.iter().find(|name| !has(name)) {
            return Err(format!("--text: {} has no column {unknown:?}", input.name));
        }
        let role = |name: &Option<String>| match name {
            None => Role::Skipped,
            Some(name) => (table.key().iter().position(|part| part.name == *name))
                .map_or(Role::Value(ColumnType::Text), Role::Key),
        };
        let roles = layout.names.iter().map(role).collect();
        let mut sheet = Self { table, args, layout, roles, decimal: None, remarks: Vec::new() };
        let evidence = sheet.collect_evidence(input)?;
        sheet.choose_types(input, &evidence)?;
        Ok(sheet)
    }

    /// The evidence of each column whose type is open.
    fn collect_evidence(&mut self, input: &Input) -> Result<Vec<(usize, Evidence)>, String> {
        let is_open = |at: &usize| {
            let name = self.layout.names[*at].as_deref().unwrap_or_default();
            matches!(self.roles[*at], Role::Value(_))
                && !self.args.text.iter().any(|text| same_name(text, name))
        };
        let open = (0..self.roles.len()).filter(is_open);
        let mut evidence: Vec<_> = open.map(|at| (at, Evidence::default())).collect();
        let (mut lines, mut shape) = (input.lines()?, Shape::default());
        while let Some((line, cells)) = self.next_record(&mut lines, &mut shape.repeated_header)? {
            for (at, evidence) in &mut evidence {
                if let Some(cell) = cells.get(*at).and_then(|cell| self.text(cell)) {
                    evidence.add(line, cell);
                }
            }
            shape.add(&self.layout, line, cells);
        }
        // An unquoted separator moves the later cells, which is invisible if the last one is empty.
        if let Some((line, count)) = shape.too_wide.filter(|_| shape.is_ragged) {
            return Err(lines.lines.at_line(line, &self.layout.too_wide(count)));
        }
        self.remarks.extend(shape.remarks());
        self.remarks.extend(lines.lines.cut_remark());
        Ok(evidence)
    }

    fn choose_types(&mut self, input: &Input, columns: &[(usize, Evidence)]) -> Result<(), String> {
        let mut shown = columns.iter().filter_map(|(_, evidence)| evidence.decimal());
        let of_file = shown.next().filter(|first| shown.all(|other| other == *first));
        // In a comma-separated file, `"1,2"` may be a list.
        let of_file =
            of_file.filter(|mark| *mark == Decimal::Point || self.layout.separator != ',');
        self.decimal = self.args.decimal.or(of_file);
        for (at, evidence) in columns {
            let name = self.layout.names[*at].as_deref().unwrap_or_default();
            let chosen = evidence.column_type(self.args.decimal, of_file, self.layout.separator);
            let column_type = chosen.map_err(|(line, cell)| {
                format!(
                    "{} line {line}: {cell} in column {name:?} is ambiguous, because its mark may be a decimal mark or a thousands separator; \
                     use --decimal point, --decimal comma, or --text {name:?}",
                    input.name
                )
            })?;
            self.roles[*at] = Role::Value(column_type);
            if let (ColumnType::Number(mark), None) = (column_type, self.args.decimal)
                && let Some((line, cell)) = evidence.doubt(mark, self.layout.separator)
            {
                let mark = if mark == Decimal::Point { "point" } else { "comma" };
                self.remarks.push(format!(
                    "column {name:?} is read with a decimal {mark}; if that is wrong for {cell} in line {line}, use --decimal or --text"
                ));
            }
            if let (ColumnType::Text, Some((line, cell))) = (column_type, evidence.exception()) {
                self.remarks.push(format!(
                    "column {name:?} is text, because line {line} has {cell}; if that means no value, use --null"
                ));
            }
        }
        Ok(())
    }

    /// The next record with data, and its first line. The line of a repeated header is noted in `repeated`.
    fn next_record(
        &self,
        lines: &mut Lines,
        repeated: &mut Option<u64>,
    ) -> Result<Option<(u64, Vec<Cell>)>, String> {
        let layout = &self.layout;
        while let Some(line) = lines.next_line()? {
            let number = lines.lines.number();
            if number <= layout.title_lines as u64 {
                continue;
            }
            let cells = csv::record(line, layout.separator, || lines.next_line());
            let at = |why: &str| lines.lines.at_line(number, why);
            let cells = cells.map_err(|why| at(&why))?;
            let is_header = layout.header.is_some() && number == layout.title_lines as u64 + 1;
            if is_header || cells.iter().all(is_empty) {
                continue;
            }
            if layout.repeats_header(&cells).map_err(at)? {
                repeated.get_or_insert(number);
                continue;
            }
            layout.check_width(&cells).map_err(|why| at(&why))?;
            return Ok(Some((number, cells)));
        }
        Ok(None)
    }

    /// The text of a cell that has a value.
    fn text<'c>(&self, cell: &'c Cell) -> Option<&'c str> {
        let is_null =
            |text: &&str| text.is_empty() || self.args.null.iter().any(|null| null == text);
        cell.as_deref().filter(|text| !is_null(text))
    }

    fn part(&self, column: &KeyColumn, cell: &Cell) -> Result<Part, String> {
        let text =
            cell.as_deref().ok_or_else(|| format!("the key's part {:?} is empty", column.name))?;
        if column.part_type != PartType::Int {
            return parts::from_text(column, text);
        }
        let readings =
            cells::DECIMALS.map(|decimal| cells::number(text, self.decimal.unwrap_or(decimal)));
        match readings {
            [Some(point), Some(comma)] if point != comma => Err(format!(
                "the key's part {:?}: {text:?} is ambiguous, because its mark may be a decimal mark or a thousands separator; use --decimal",
                column.name
            )),
            [Some(number), _] | [_, Some(number)] => parts::from_text(column, &number),
            [None, None] => parts::from_text(column, text),
        }
    }

    fn row(&self, cells: &[Cell]) -> Result<(Vec<Part>, Row), String> {
        let (mut key, mut columns) = (vec![Part::Int(0); self.table.key().len()], Vec::new());
        for ((cell, role), name) in cells.iter().zip(&self.roles).zip(&self.layout.names) {
            match (*role, self.text(cell), name) {
                (Role::Key(at), ..) => key[at] = self.part(&self.table.key()[at], cell)?,
                (Role::Value(column_type), Some(text), Some(name)) => {
                    let value =
                        column_type.value(text).ok_or("the file has changed during the load")?;
                    columns.push((name.clone(), value));
                }
                _ => {}
            }
        }
        Ok((key, columns.into_iter().collect()))
    }
}

/// What is unusual about the records of a file.
#[derive(Default)]
struct Shape {
    /// The cells of the first row.
    count: Option<usize>,
    /// Another row has a different number.
    is_ragged: bool,
    /// The first line with more cells than the header, and their number.
    too_wide: Option<(u64, usize)>,
    /// The first line with data after the last named column.
    unnamed: Option<u64>,
    /// The first line that repeats the header.
    repeated_header: Option<u64>,
    /// The last row, if it looks like a total.
    total: Option<(u64, String)>,
}

impl Shape {
    fn add(&mut self, layout: &Layout, line: u64, cells: Vec<Cell>) {
        self.is_ragged |= *self.count.get_or_insert(cells.len()) != cells.len();
        if cells.len() > layout.names.len() {
            self.too_wide.get_or_insert((line, cells.len()));
        }
        if !cells[layout.width..].iter().all(is_empty) {
            self.unnamed.get_or_insert(line);
        }
        let first = cells.into_iter().flatten().next();
        self.total = first.filter(|first| is_total(first)).map(|first| (line, first));
    }

    fn remarks(self) -> impl Iterator<Item = String> {
        let unnamed =
            |line| format!("line {line} has data after the last named column; check its quotes");
        let repeated = |line| format!("line {line} repeats the header; such lines are skipped");
        let total = |(line, first)| {
            format!(
                "the last row, in line {line}, begins with {first:?}; it is loaded like any other row"
            )
        };
        [self.unnamed.map(unnamed), self.repeated_header.map(repeated), self.total.map(total)]
            .into_iter()
            .flatten()
    }
}

fn is_total(cell: &str) -> bool {
    let words = ["total", "totals", "grand total", "sum", "summe", "gesamt"];
    words.iter().any(|word| same_name(cell.trim_end_matches(':'), word))
}

impl Format for Sheet<'_> {
    fn next_row(&self, lines: &mut Lines) -> Result<Option<FileRow>, String> {
        let Some((line, cells)) = self.next_record(lines, &mut None)? else { return Ok(None) };
        let (key, row) = self.row(&cells).map_err(|why| lines.lines.at_line(line, &why))?;
        Ok(Some(FileRow { line, key, row }))
    }

    fn describe(&self) -> String {
        let header = match self.layout.header {
            Some(_) => format!("header in line {}", self.layout.title_lines + 1),
            None => "no header".to_owned(),
        };
        let has_commas = self.roles.contains(&Role::Value(ColumnType::Number(Decimal::Comma)));
        let decimal = if has_commas { ", decimal commas" } else { "" };
        format!("CSV, separated by {:?}, {header}{decimal}", self.layout.separator)
    }

    fn remarks(&self) -> Vec<String> {
        let line = self.layout.title_lines + 1;
        let title = (line > 1).then(|| format!("the lines above line {line} are skipped"));
        title.into_iter().chain(self.remarks.iter().cloned()).collect()
    }
}
