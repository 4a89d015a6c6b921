//! The first reading of a CSV file. It checks each row, chooses the type of each column, and
//! collects the warnings. It refuses a file that has two plausible meanings.

use super::cells::{self, ColumnType, Evidence};
use super::csv::{self, Cell, KEEP_QUOTES};
use super::format::{Checked, Summary};
use super::layout::{Layout, same_name};
use super::parts;
use super::sheet::{BadRow, Entry, Sheet, total_in};
use crate::bulk::chunks::FileRow;
use crate::bulk::progress::Progress;
use crate::bulk::warnings::{Warnings, excerpt};
use crate::cli::table_args::{Csv, Decimal};
use crate::text::text_lines::TextLines;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_client::table::{Part, Table};

/// JSON has at most so many bytes for one byte of text.
const MAX_ESCAPE_BYTES: usize = r"\u0000".len();

/// Databases and shell tools write these separators, and treat quotes as ordinary characters.
const SEPARATORS_WITHOUT_QUOTES: [char; 2] = ['\t', '|'];

/// Reads the whole file, and checks each row.
pub fn check<'a>(
    lines: &mut TextLines,
    layout: Layout,
    table: &'a Table,
    args: &'a Csv,
    summary: Summary,
    progress: &mut Progress,
) -> Result<Checked<'a>, String> {
    let has = |wanted: &String| layout.names.iter().flatten().any(|name| same_name(name, wanted));
    if let Some(unknown) = args.text.iter().find(|name| !has(name)) {
        return Err(format!("--text: {} has no column {unknown:?}", lines.name()));
    }
    let mut pass = FirstPass::new(Sheet::new(layout, table, args), summary);
    while lines.advance()? {
        pass.add(lines).map_err(|(line, why)| lines.at_line(line, &why))?;
        progress.follow(lines);
    }
    let mut checked = pass.finish().map_err(|(line, why)| lines.at_line(line, &why))?;
    if let Some(warning) = lines.truncation_warning() {
        checked.summary.warnings.push(warning);
    }
    Ok(checked)
}

/// What the reading has found so far.
struct FirstPass<'a> {
    sheet: Sheet<'a>,
    /// A record of at most so many bytes is certainly short enough.
    short_record_bytes: usize,
    summary: Summary,
    findings: Findings,
    /// The lines of the first rows, with their cells and whether each one was in quotes.
    sample: Vec<(u64, Vec<(String, bool)>)>,
}

/// What the cells of the rows have shown.
#[derive(Default)]
struct Findings {
    /// One for each of the sheet's columns.
    evidence: Vec<Evidence>,
    /// The first `int` key, such as `1.000`, that is valid only if the decimal mark is a point, and
    /// the same for a comma.
    doubtful_keys: [Option<BadRow>; 2],
    /// A cell that is not in quotes contains one.
    has_bare_quote: bool,
    /// The first cell in quotes.
    quoted: Option<(u64, String)>,
    /// A cell with text is not in quotes.
    has_plain_cell: bool,
    /// The cells of the first row.
    count: Option<usize>,
    /// Another row has a different number.
    is_ragged: bool,
    /// The first line with more cells than the header, and their number.
    too_wide: Option<(u64, usize)>,
    /// The last row, if it looks like a total.
    total: Option<(u64, String)>,
}

impl<'a> FirstPass<'a> {
    fn new(sheet: Sheet<'a>, mut summary: Summary) -> Self {
        summary.warnings = sheet.layout.warnings.clone();
        let evidence = vec![Evidence::default(); sheet.columns.len()];
        Self {
            short_record_bytes: MAX_VALUE_BYTES.saturating_sub(sheet.framing_bytes())
                / MAX_ESCAPE_BYTES,
            sheet,
            summary,
            findings: Findings { evidence, ..Findings::default() },
            sample: Vec::new(),
        }
    }

    /// Adds the last line of `lines`.
    fn add(&mut self, lines: &TextLines) -> Result<(), BadRow> {
        self.sheet.add_line(lines);
        let Self { sheet, summary, findings, .. } = self;
        let (record, line) = (&sheet.record, sheet.first_line);
        let at = |why: String| (line, why);
        let cells = match sheet.entry().map_err(at)? {
            Entry::Nothing => return Ok(()),
            Entry::Header => {
                let example = || format!("line {line} repeats the header");
                summary.warnings.add("such lines are skipped", 0, example);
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
        if summary.add(line, &encoded_key, record.text()).map_err(at)? {
            let cells = cells.iter().map(|cell| (cell.text.to_owned(), cell.is_quoted));
            self.sample.push((line, cells.collect()));
        }
        findings.add_key(sheet, &cells, &key, &mut summary.warnings).map_err(at)?;
        findings.add_cells(sheet, &cells, &mut summary.warnings);
        if sheet.args.quotes.is_none()
            && SEPARATORS_WITHOUT_QUOTES.contains(&sheet.layout.separator)
        {
            findings.check_quotes(&sheet.layout, line, &cells)?;
        }
        findings.add_shape(&sheet.layout, line, &cells).map_err(at)
    }

    /// Fails if the rows are invalid as a whole.
    fn check_end(&mut self) -> Result<(), BadRow> {
        self.sheet.check_end()?;
        if let (Some((line, first)), None) = (self.findings.total.take(), self.sheet.args.total) {
            let advice = "use --total skip if it is a sum, or --total keep to load it";
            return Err((line, format!("the last row begins with {first:?}; {advice}")));
        }
        // An unquoted separator moves the later cells, which is invisible if the last one is empty.
        match self.findings.too_wide.filter(|_| self.findings.is_ragged) {
            Some((line, count)) => Err((line, self.sheet.layout.too_wide(count))),
            None => Ok(()),
        }
    }

    fn finish(mut self) -> Result<Checked<'a>, BadRow> {
        self.check_end()?;
        self.sheet.has_marks |= self.findings.has_plain_cell;
        self.choose_types()?;
        let Self { sheet, summary, findings, sample, .. } = self;
        let encoded = |(line, cells): &(u64, Vec<(String, bool)>)| {
            let cells = cells.iter().map(|(text, is_quoted)| Cell {
                text,
                written: text,
                is_quoted: *is_quoted,
            });
            let mut row = FileRow { line: *line, ..FileRow::default() };
            sheet.encode(&Vec::from_iter(cells), &mut row).map(|()| row).map_err(|why| (*line, why))
        };
        let sample = sample.iter().map(encoded).collect::<Result<_, _>>()?;
        let used = sheet.columns.iter().zip(&findings.evidence).filter(|(_, e)| !e.is_empty());
        let columns =
            used.map(|(column, _)| (column.name.clone(), column.column_type.name().into()));
        let columns = columns.collect();
        let description = describe(&sheet);
        Ok(Checked { format: Box::new(sheet), description, columns, sample, summary })
    }

    fn choose_types(&mut self) -> Result<(), BadRow> {
        let Self {
            sheet: Sheet { layout, columns, args, has_marks, .. }, findings, summary, ..
        } = self;
        let (given, separator, warnings) = (args.decimal, layout.separator, &mut summary.warnings);
        let mut open = Vec::new();
        for (column, evidence) in columns.iter_mut().zip(&findings.evidence) {
            if args.text.iter().any(|text| same_name(text, &column.name)) {
                continue;
            }
            // Other writers also quote names, but only `table scan` writes nothing but JSON without
            // quotes.
            let is_typed = layout.typed.get(column.at) == Some(&true)
                && separator == ','
                && given.is_none()
                && !evidence.is_not_typed
                && (evidence.has_typed_quotes || !csv::needs_quotes(&column.name, separator));
            if is_typed {
                if csv::needs_quotes(&column.name, separator) {
                    let name = &column.name;
                    let warning = format!("each cell of column {name:?} has its own JSON type");
                    warnings.push(warning + "; to keep the text, use --text");
                }
                column.column_type = ColumnType::Typed;
            } else if !*has_marks || !evidence.has_needless_quotes {
                open.push((column, evidence));
            }
        }
        let mut shown = open.iter().filter_map(|(_, evidence)| evidence.shown_decimal());
        let of_file = shown.next().filter(|first| shown.all(|other| other == *first));
        // In a comma-separated file, `"1,2"` may be a list.
        let of_file = of_file.filter(|mark| *mark == Decimal::Point || separator != ',');
        for (mark, key) in cells::DECIMALS.into_iter().zip(&mut findings.doubtful_keys) {
            key.take().filter(|_| given.or(of_file) != Some(mark)).map_or(Ok(()), Err)?;
        }
        for (column, evidence) in open {
            let name = &column.name;
            let column_type =
                evidence.column_type(given, of_file, separator).map_err(|(line, cell)| {
                    let advice =
                        format!("use --decimal point, --decimal comma, or --text {name:?}");
                    (line, format!("{cell} in column {name:?} {AMBIGUOUS}; {advice}"))
                })?;
            evidence.note_changes(column_type, column.at, name, warnings);
            if let (ColumnType::Text, Some((line, cell))) = (column_type, evidence.exception()) {
                // A cell with digits is a code, such as the postcode 01067, not a missing value.
                let is_code = cell.contains(|found: char| found.is_ascii_digit());
                let advice = if is_code { "" } else { "; if that means no value, use --null" };
                warnings.push(format!(
                    "column {name:?} is text, because line {line} has {cell}{advice}"
                ));
            }
            column.column_type = column_type;
        }
        Ok(())
    }
}

const AMBIGUOUS: &str =
    "is ambiguous, because its mark may separate a fraction, thousands, or the items of a list";

impl Findings {
    fn add_key(
        &mut self,
        sheet: &Sheet,
        cells: &[Cell],
        key: &[Part],
        warnings: &mut Warnings,
    ) -> Result<(), String> {
        let line = sheet.first_line;
        for ((column, at), part) in sheet.key_columns().zip(key) {
            let text = cells[at].text;
            parts::note_change(warnings, line, column, at, text, part)?;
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
        Ok(())
    }

    fn add_cells(&mut self, sheet: &Sheet, cells: &[Cell], warnings: &mut Warnings) {
        let (line, layout) = (sheet.first_line, &sheet.layout);
        for (column, evidence) in sheet.columns.iter().zip(&mut self.evidence) {
            match sheet.cell(cells, column) {
                Some(cell) if cell.text.is_empty() => evidence.has_empty_text = true,
                Some(cell) => {
                    evidence.add(line, cell.text);
                    evidence.has_needless_quotes |= cell.has_needless_quotes(layout.separator);
                    if layout.typed.get(column.at) == Some(&true) {
                        evidence.is_not_typed |= !cell.is_typed();
                        evidence.has_typed_quotes |=
                            evidence.has_needless_quotes || csv::looks_like_container(cell.text);
                    }
                }
                None => {}
            }
        }
        for (at, (cell, name)) in cells.iter().zip(&layout.names).enumerate() {
            self.has_plain_cell |= !cell.is_quoted && !cell.text.is_empty();
            if joins_rows(layout, cell) {
                warnings.add(KEEP_QUOTES, 0, || {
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
                    warnings.add("spaces around a cell are kept only within quotes", at, changed);
                }
                if trimmed.len() != cell.text.len() {
                    warnings.add("to keep the apostrophe before a formula, double it", at, changed);
                }
            }
        }
    }

    /// Refuses quotes that a spreadsheet would not have written, because they may be text.
    fn check_quotes(&mut self, layout: &Layout, line: u64, cells: &[Cell]) -> Result<(), BadRow> {
        for cell in cells {
            if cell.is_quoted {
                self.quoted.get_or_insert_with(|| (line, excerpt(cell.text)));
            } else {
                self.has_bare_quote |= cell.text.contains('"');
            }
            let doubt = match &self.quoted {
                _ if joins_rows(layout, cell) => (line, excerpt(cell.text)),
                Some(first) if self.has_bare_quote => first.clone(),
                _ => continue,
            };
            let advice = "use --quotes remove or --quotes keep";
            return Err((doubt.0, format!("the quotes around {} may be text; {advice}", doubt.1)));
        }
        Ok(())
    }

    fn add_shape(&mut self, layout: &Layout, line: u64, cells: &[Cell]) -> Result<(), String> {
        self.is_ragged |= *self.count.get_or_insert(cells.len()) != cells.len();
        if cells.len() > layout.names.len() {
            self.too_wide.get_or_insert((line, cells.len()));
        }
        if let Some(cell) = cells[layout.width..].iter().find(|cell| !cell.text.is_empty()) {
            return Err(format!(
                "{} is after the last named column; check the row's quotes, or name all columns \
                 with --columns and --header-line",
                excerpt(cell.text)
            ));
        }
        self.total = total_in(cells).map(|first| (line, first.to_owned()));
        Ok(())
    }
}

/// The text from one cell to the same cell of the next row has all separators of a row.
fn joins_rows(layout: &Layout, cell: &Cell) -> bool {
    cell.is_quoted
        && cell.text.contains('\n')
        && cell.text.matches(layout.separator).count() + 1 >= layout.width
}

/// How the file was understood.
fn describe(sheet: &Sheet) -> String {
    let layout = &sheet.layout;
    let header = match &layout.header {
        Some((line, _)) => format!("header in line {line}"),
        None => "no header".to_owned(),
    };
    let comma = ColumnType::Number(Decimal::Comma);
    let has_commas = sheet.columns.iter().any(|column| column.column_type == comma);
    let decimal = if has_commas { ", decimal commas" } else { "" };
    format!("CSV, separated by {:?}, {header}{decimal}", layout.separator)
}
