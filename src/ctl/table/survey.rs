//! The first reading of a CSV file. It checks each row, chooses the type of each column, and
//! collects the remarks.
//!
//! Spreadsheets put quotes around tab-separated cells, but databases and `cut` write quotes as
//! ordinary characters. From the first quote on, the survey therefore reads such a file in both
//! ways. It chooses one reading at the end of the file.

use super::cells::{self, ColumnType, Evidence};
use super::csv::{self, Cell, KEEP_QUOTES};
use super::format::{Checked, FileRow, Summary};
use super::input::Lines;
use super::layout::{Layout, same_name};
use super::parts;
use super::sheet::{BadRow, Entry, Sheet};
use crate::bulk::progress::Progress;
use crate::bulk::record::Record;
use crate::bulk::remarks::{Remarks, excerpt};
use crate::cli::table_args::{Csv, Decimal, Quotes};
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_client::table::{Part, Table};

/// JSON has at most so many bytes for one byte of text.
const MAX_ESCAPE_BYTES: usize = r"\u0000".len();

/// Reads the whole file, and checks each row.
pub fn check<'a>(
    lines: &mut Lines,
    layout: Layout,
    table: &'a Table,
    args: &'a Csv,
    progress: &mut Progress,
) -> Result<Checked<'a>, String> {
    let has = |wanted: &String| layout.names.iter().flatten().any(|name| same_name(name, wanted));
    if let Some(unknown) = args.text.iter().find(|name| !has(name)) {
        return Err(format!("--text: {} has no column {unknown:?}", lines.lines.name()));
    }
    let quotes = layout.quotes;
    let sheet = Sheet::new(layout, table, args, quotes != Some(Quotes::Keep));
    let mut usual = Ok(Survey::new(sheet, args));
    let mut literal = None;
    while lines.advance()? {
        if let (None, None, Ok(usual)) = (quotes, &literal, &usual)
            && lines.text().contains('"')
        {
            literal = Some(Ok(Survey { sheet: usual.sheet.keeping_quotes(), ..usual.clone() }));
        }
        for outcome in literal.iter_mut().chain([&mut usual]) {
            if let Some(bad) = outcome.as_mut().ok().and_then(|survey| survey.add(lines).err()) {
                *outcome = Err(bad);
            }
        }
        if usual.is_err() && literal.as_ref().is_none_or(Result::is_err) {
            break;
        }
        progress.follow(&lines.lines);
    }
    let chosen = match literal {
        Some(literal) => choose(usual.and_then(Survey::at_end), literal.and_then(Survey::at_end)),
        None => usual.and_then(Survey::at_end),
    };
    let checked = chosen.and_then(Survey::finish);
    let mut checked = checked.map_err(|(line, why)| lines.lines.at_line(line, &why))?;
    if let Some(remark) = lines.lines.cut_remark() {
        checked.summary.remarks.push(remark);
    }
    Ok(checked)
}

/// Chooses between the reading that removes quotes and the one that keeps them.
fn choose<'a>(
    quoted: Result<Survey<'a>, BadRow>,
    literal: Result<Survey<'a>, BadRow>,
) -> Result<Survey<'a>, BadRow> {
    let (quoted, mut literal) = match (quoted, literal) {
        // The reading that came further is more likely right.
        (Err(quoted), Err(literal)) if literal.0 > quoted.0 => return Err(literal),
        (quoted, Err(_)) => return quoted,
        (quoted, Ok(literal)) => (quoted.ok(), literal),
    };
    // Each line is a valid row. A spreadsheet would not have joined such lines, and would have put
    // quotes around a cell such as `12"`.
    let is_spreadsheet = |quoted: &Survey| {
        quoted.summary.rows() >= literal.summary.rows() && !quoted.findings.has_bare_quote
    };
    let quoted = quoted.filter(is_spreadsheet);
    let Some((line, cell)) = literal.findings.leading_quote.take() else { return Ok(literal) };
    if let Some(mut quoted) = quoted {
        let remark = format!("the quotes of cells such as {cell} in line {line} are removed");
        quoted.summary.remarks.push(format!("{remark}; {KEEP_QUOTES}"));
        return Ok(quoted);
    }
    literal.summary.remarks.push(format!(
        "the quotes of cells such as {cell} in line {line} are stored as text; if they enclose \
         cells, use --quotes remove"
    ));
    Ok(literal)
}

/// One way to read the file, and what it has found so far.
#[derive(Clone)]
struct Survey<'a> {
    sheet: Sheet<'a>,
    args: &'a Csv,
    /// A record of at most so many bytes is certainly short enough.
    short_record_bytes: usize,
    summary: Summary,
    findings: Findings,
    /// The first records, and their lines.
    sample: Vec<(Record, u64)>,
}

/// What the cells of the rows have shown.
#[derive(Clone, Default)]
struct Findings {
    /// One for each of the sheet's columns.
    evidence: Vec<Evidence>,
    /// The first `int` key, such as `1.000`, that is valid only if the decimal mark is a point, and
    /// the same for a comma.
    doubtful_keys: [Option<BadRow>; 2],
    /// A cell that is not in quotes contains one.
    has_bare_quote: bool,
    /// The first such cell that begins with its quote.
    leading_quote: Option<(u64, String)>,
    /// A line of the current record has ended with a carriage return within quotes.
    has_lost_return: bool,
    /// The cells of the first row.
    count: Option<usize>,
    /// Another row has a different number.
    is_ragged: bool,
    /// The first line with more cells than the header, and their number.
    too_wide: Option<(u64, usize)>,
    /// The last row, if it looks like a total.
    total: Option<(u64, String)>,
}

impl<'a> Survey<'a> {
    fn new(sheet: Sheet<'a>, args: &'a Csv) -> Self {
        let mut summary = Summary::default();
        summary.remarks = sheet.layout().remarks.clone();
        let evidence = vec![Evidence::default(); sheet.columns().len()];
        Self {
            args,
            short_record_bytes: MAX_VALUE_BYTES.saturating_sub(sheet.framing_bytes())
                / MAX_ESCAPE_BYTES,
            sheet,
            summary,
            findings: Findings { evidence, ..Findings::default() },
            sample: Vec::new(),
        }
    }

    /// Adds the last line of `lines`.
    fn add(&mut self, lines: &Lines) -> Result<(), BadRow> {
        self.sheet.add_line(lines);
        let Self { sheet, summary, findings, .. } = self;
        let (record, line) = sheet.record();
        let at = |why: String| (line, why);
        findings.has_lost_return |= record.is_open() && lines.lines.ends_with_return();
        let cells = match sheet.entry().map_err(at)? {
            Entry::Nothing => return Ok(()),
            Entry::Header => {
                let example = || format!("line {line} repeats the header");
                summary.remarks.add("such lines are skipped", 0, example);
                return Ok(());
            }
            Entry::Row(cells) => cells,
        };
        let (key, encoded_key) = sheet.key(&cells).map_err(at)?;
        // The types are still unknown, but no value is longer than its cell as text.
        if record.text().len() > self.short_record_bytes {
            let mut row = FileRow::default();
            sheet.encode(&cells, &mut row).and_then(|()| row.check_length()).map_err(at)?;
        }
        if summary.add(line, &encoded_key, &key) {
            self.sample.push((record.clone(), line));
        }
        findings.add_key(sheet, &cells, &key, &mut summary.remarks);
        findings.add_cells(sheet, &cells, &mut summary.remarks);
        findings.add_shape(sheet.layout(), line, &cells, &mut summary.remarks);
        Ok(())
    }

    /// Fails if the rows are invalid as a whole.
    fn at_end(self) -> Result<Self, BadRow> {
        self.sheet.check_end()?;
        // An unquoted separator moves the later cells, which is invisible if the last one is empty.
        match self.findings.too_wide.filter(|_| self.findings.is_ragged) {
            Some((line, count)) => Err((line, self.sheet.layout().too_wide(count))),
            None => Ok(self),
        }
    }

    fn finish(mut self) -> Result<Checked<'a>, BadRow> {
        self.choose_types()?;
        let Self { sheet, mut summary, findings, sample, .. } = self;
        if let Some((line, first)) = findings.total {
            summary.remarks.push(format!(
                "the last row, in line {line}, begins with {first:?}; it is loaded like any other row"
            ));
        }
        let encoded = |(record, line): &(Record, u64)| {
            let mut row = FileRow { line: *line, ..FileRow::default() };
            let outcome = csv::cells(record).and_then(|cells| sheet.encode(&cells, &mut row));
            outcome.map(|()| row).map_err(|why| (*line, why))
        };
        let sample = sample.iter().map(encoded).collect::<Result<_, _>>()?;
        let used = sheet.columns().iter().zip(&findings.evidence).filter(|(_, e)| !e.is_empty());
        let columns =
            used.map(|(column, _)| (column.name.clone(), column.column_type.name().into()));
        let columns = columns.collect();
        let description = describe(&sheet);
        Ok(Checked { format: Box::new(sheet), description, columns, sample, summary })
    }

    fn choose_types(&mut self) -> Result<(), BadRow> {
        let given = self.args.decimal;
        let separator = self.sheet.layout().separator;
        let is_open = |index: &usize| {
            let name = &self.sheet.columns()[*index].name;
            !self.args.text.iter().any(|text| same_name(text, name))
        };
        let open: Vec<usize> = (0..self.sheet.columns().len()).filter(is_open).collect();
        let mut shown = open.iter().filter_map(|index| self.findings.evidence[*index].decimal());
        let of_file = shown.next().filter(|first| shown.all(|other| other == *first));
        // In a comma-separated file, `"1,2"` may be a list.
        let of_file = of_file.filter(|mark| *mark == Decimal::Point || separator != ',');
        for (mark, key) in cells::DECIMALS.into_iter().zip(&mut self.findings.doubtful_keys) {
            key.take().filter(|_| given.or(of_file) != Some(mark)).map_or(Ok(()), Err)?;
        }
        let remarks = &mut self.summary.remarks;
        for index in open {
            let column = &self.sheet.columns()[index];
            let evidence = &self.findings.evidence[index];
            let name = &column.name;
            let column_type =
                evidence.column_type(given, of_file, separator).map_err(|(line, cell)| {
                    let advice =
                        format!("use --decimal point, --decimal comma, or --text {name:?}");
                    (line, format!("{cell} in column {name:?} {AMBIGUOUS}; {advice}"))
                })?;
            let has_changes = evidence.note_changes(column_type, column.at, name, remarks);
            if let (ColumnType::Number(_), None, false) = (column_type, given, has_changes)
                && let Some((line, cell)) = evidence.doubt(separator)
            {
                remarks.push(format!(
                    "column {name:?} is read with a decimal point; if that is wrong for {cell} in line {line}, use --decimal or --text"
                ));
            }
            if let (ColumnType::Text, Some((line, cell))) = (column_type, evidence.exception()) {
                // A cell with digits is a code, such as the postcode 01067, not a missing value.
                let is_code = cell.contains(|found: char| found.is_ascii_digit());
                let advice = if is_code { "" } else { "; if that means no value, use --null" };
                remarks.push(format!(
                    "column {name:?} is text, because line {line} has {cell}{advice}"
                ));
            }
            self.sheet.set_type(index, column_type);
        }
        Ok(())
    }
}

const AMBIGUOUS: &str =
    "is ambiguous, because its mark may be a decimal mark or a thousands separator";

impl Findings {
    fn add_key(&mut self, sheet: &Sheet, cells: &[Cell], key: &[Part], remarks: &mut Remarks) {
        let (_, line) = sheet.record();
        for ((column, at), part) in sheet.key_columns().zip(key) {
            let text = cells[at].text;
            parts::note_change(remarks, line, column, at, text, part);
            if matches!(part, Part::Int(_))
                && text.contains(['.', ','])
                && let [Some(point), Some(_)] =
                    cells::DECIMALS.map(|mark| cells::number(text, mark))
            {
                let mark = if point.contains('.') { Decimal::Comma } else { Decimal::Point };
                self.doubtful_keys[mark as usize].get_or_insert_with(|| {
                    let name = &column.name;
                    (line, format!("the key's part {name:?}: {text:?} {AMBIGUOUS}; use --decimal"))
                });
            }
        }
    }

    fn add_cells(&mut self, sheet: &Sheet, cells: &[Cell], remarks: &mut Remarks) {
        let (record, line) = sheet.record();
        for (column, evidence) in sheet.columns().iter().zip(&mut self.evidence) {
            if let Some(text) = sheet.text(cells, column) {
                evidence.add(line, text);
            }
            // A writer that puts quotes around only some cells means empty text by `""`.
            let is_empty_text = |cell: &Cell| cell.is_quoted && cell.text.is_empty();
            if cells.get(column.at).is_some_and(is_empty_text)
                && cells.iter().any(|cell| !cell.is_quoted)
            {
                remarks.add("only NDJSON can store empty text", column.at, || {
                    format!("column {:?}: \"\" in line {line} is left out", column.name)
                });
            }
        }
        let layout = sheet.layout();
        let has_quote = record.text().contains(&b'"');
        let has_lost_return = std::mem::take(&mut self.has_lost_return);
        for (at, (cell, name)) in cells.iter().zip(&layout.names).enumerate() {
            if has_quote && !cell.is_quoted {
                self.has_bare_quote |= cell.text.contains('"');
                if cell.text.starts_with('"') {
                    self.leading_quote.get_or_insert_with(|| (line, excerpt(cell.text)));
                }
            }
            let has_lines = cell.is_quoted && cell.text.contains('\n');
            // The text from one cell to the same cell of the next row has all separators of a row.
            if has_lines && cell.text.matches(layout.separator).count() + 1 >= layout.width {
                remarks.add(KEEP_QUOTES, 0, || {
                    format!("a quote in line {line} joins several lines to {}", excerpt(cell.text))
                });
            }
            let Some(name) = name else { continue };
            let changed = || {
                let written = excerpt(cell.written);
                let text = excerpt(cell.text);
                format!("column {name:?}: {written} in line {line} is read as {text}")
            };
            if cell.written.len() != cell.text.len() {
                let trimmed =
                    if cell.is_quoted { cell.written } else { cell.written.trim_matches(' ') };
                if trimmed.len() != cell.written.len() {
                    remarks.add("spaces around a cell are kept only within quotes", at, changed);
                }
                if trimmed.len() != cell.text.len() {
                    remarks.add("to keep the apostrophe before a formula, double it", at, changed);
                }
            }
            if has_lines && has_lost_return {
                remarks.add("a line end within quotes is stored as LF", at, || {
                    let text = excerpt(cell.text);
                    format!("column {name:?}: {text} in line {line} loses its carriage return")
                });
            }
        }
    }

    fn add_shape(&mut self, layout: &Layout, line: u64, cells: &[Cell], remarks: &mut Remarks) {
        self.is_ragged |= *self.count.get_or_insert(cells.len()) != cells.len();
        if cells.len() > layout.names.len() {
            self.too_wide.get_or_insert((line, cells.len()));
        }
        if let Some(cell) = cells[layout.width..].iter().find(|cell| !cell.text.is_empty()) {
            remarks.add("check its quotes", 0, || {
                format!("line {line} has data after the last named column: {}", excerpt(cell.text))
            });
        }
        let first = cells.iter().map(|cell| cell.text).find(|text| !text.is_empty());
        self.total = first.filter(|first| is_total(first)).map(|first| (line, first.to_owned()));
    }
}

fn is_total(cell: &str) -> bool {
    let word = cell.trim_end_matches(':').trim();
    let words = ["total", "totals", "grand total", "sum", "summe", "gesamt"];
    words.iter().any(|total| word.eq_ignore_ascii_case(total))
}

/// How the file was understood.
fn describe(sheet: &Sheet) -> String {
    let layout = sheet.layout();
    let header = match layout.header_line() {
        Some(line) => format!("header in line {line}"),
        None => "no header".to_owned(),
    };
    let comma = ColumnType::Number(Decimal::Comma);
    let has_commas = sheet.columns().iter().any(|column| column.column_type == comma);
    let decimal = if has_commas { ", decimal commas" } else { "" };
    format!("CSV, separated by {:?}, {header}{decimal}", layout.separator)
}
