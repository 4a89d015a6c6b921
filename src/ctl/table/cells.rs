//! The type of a CSV column, which all of its cells determine together.
//!
//! Invariants:
//! - A column is converted only if every cell of it can be. Otherwise all of its cells are stored
//!   as text, unchanged.
//! - No digit is lost: `007` is text, and `1.10` keeps its zero.
//! - `1,234` may be a number with either mark, or a list. If neither `--decimal` nor the file
//!   decides this, the file is refused.

use super::csv::Cell;
use crate::bulk::warnings::{Warnings, excerpt};
use crate::cli::table_args::Decimal;
use std::borrow::Cow;

/// Marks between thousands that are never a decimal mark. A plain space is not one, because phone
/// numbers have it.
const GROUP_MARKS: [char; 4] = ['\u{a0}', '\u{202f}', '\'', '’'];
/// Both marks, in the order of their discriminants.
pub const DECIMALS: [Decimal; 2] = [Decimal::Point, Decimal::Comma];

/// What the cells of a column become.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnType {
    Text,
    Boolean,
    Number(Decimal),
    /// Each cell shows [its own type](super::csv).
    Typed,
}

impl ColumnType {
    /// Appends the value of a cell as JSON; `None` if the cell is not of this type.
    pub fn write(self, whole: &Cell, json: &mut Vec<u8>) -> Option<()> {
        let cell = whole.text;
        match self {
            Self::Typed => whole.write_typed(json),
            Self::Text => serde_json::to_writer(json, cell).expect("every text has a JSON form"),
            Self::Boolean => json.extend_from_slice(boolean(cell)?.as_bytes()),
            Self::Number(decimal) => json.extend_from_slice(number(cell, decimal)?.as_bytes()),
        }
        Some(())
    }

    /// Its name in a dry run.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Boolean => "boolean",
            Self::Number(_) => "number",
            Self::Typed => "any type",
        }
    }
}

/// Whether a column with this text might become numbers or booleans.
pub fn is_convertible(text: &str) -> bool {
    boolean(text).is_some() || DECIMALS.iter().any(|decimal| number(text, *decimal).is_some())
}

/// A boolean as JSON.
fn boolean(cell: &str) -> Option<&'static str> {
    ["true", "false"].into_iter().find(|value| cell.eq_ignore_ascii_case(value))
}

/// A number with this decimal mark, as JSON.
pub fn number(cell: &str, decimal: Decimal) -> Option<Cow<'_, str>> {
    let (mark, group_mark) = if decimal == Decimal::Point { ('.', ',') } else { (',', '.') };
    let is_group_mark = |c| c == group_mark || GROUP_MARKS.contains(&c);
    let (sign, unsigned) = cell.strip_prefix(['-', '−']).map_or(("", cell), |rest| ("-", rest));

    // 1. The whole part: digits, and perhaps groups of three more.
    let (first, mut rest) = split_digits(unsigned);
    let mut groups = 0;
    while let Some((group, after)) = rest.strip_prefix(is_group_mark).map(split_digits) {
        if group.len() != 3 || !(1..=3).contains(&first.len()) {
            return None;
        }
        groups += 1;
        rest = after;
    }
    let whole = &unsigned[..unsigned.len() - rest.len()];
    if whole.starts_with('0') && whole != "0" {
        return None;
    }

    // 2. The fraction. Four groups with points and no fraction are an IPv4 address.
    let (fraction, exponent) = match rest.strip_prefix(mark).map(split_digits) {
        Some(("", _)) => return None,
        Some(fraction_and_rest) => fraction_and_rest,
        None if whole.is_empty() || groups == 3 && whole.contains('.') => return None,
        None => ("", rest),
    };

    // 3. The exponent. Codes such as `1E10` have neither a fraction nor a sign.
    if !exponent.is_empty() {
        let signed = exponent.strip_prefix(['e', 'E']).filter(|_| groups == 0)?;
        let digits = signed.strip_prefix(['+', '-']).or((!fraction.is_empty()).then_some(signed))?;
        if digits.is_empty() || !split_digits(digits).1.is_empty() {
            return None;
        }
    }

    let is_json = cell.is_ascii() && groups == 0 && !whole.is_empty() && !rest.starts_with(',');
    let json = if is_json {
        Cow::Borrowed(cell)
    } else {
        let mut json = String::with_capacity(cell.len() + 1);
        json += sign;
        json += if whole.is_empty() { "0" } else { "" };
        json.extend(whole.chars().filter(char::is_ascii_digit));
        json += if fraction.is_empty() { "" } else { "." };
        Cow::Owned(json + fraction + exponent)
    };
    // A whole number of more than 64 bits is an identifier.
    let fits = || json[..json.len() - exponent.len()].parse::<i64>().is_ok();
    (!fraction.is_empty() || fits()).then_some(json)
}

/// The digits at the beginning of a text, and its rest.
fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// A cell for a message: its line, and the beginning of its text.
type Example = (u64, String);

/// The cells of a column that one type would not store as they are written.
#[derive(Clone, Default)]
struct Changes {
    count: u64,
    /// The first one, and its value.
    first: Option<(Example, String)>,
}

impl Changes {
    fn add(&mut self, line: u64, cell: &str, value: Option<&str>) {
        if let Some(value) = value.filter(|value| *value != cell) {
            self.count += 1;
            self.first.get_or_insert_with(|| ((line, excerpt(cell)), format!("{value:.60}")));
        }
    }
}

/// What the cells of one column have shown so far.
#[derive(Clone, Default)]
pub struct Evidence {
    cells: u64,
    booleans: u64,
    /// Cells that are a number with either mark.
    numbers: u64,
    /// The first cell that is not a number with a decimal point, and the same for a comma.
    not_number: [Option<Example>; 2],
    /// The first cell that is not a number with either mark.
    not_any_number: Option<Example>,
    /// The first cell that is a different number with each mark.
    ambiguous: Option<Example>,
    /// As numbers with a decimal point, and with a comma.
    number_changes: [Changes; 2],
    boolean_changes: Changes,
    /// The marks that the numbers use if the decimal mark is a point, and if it is a comma.
    marks: [Marks; 2],
    /// A cell has quotes that no writer needs.
    pub has_needless_quotes: bool,
    /// A cell does not fit a typed column.
    pub is_not_typed: bool,
    /// A cell has quotes that only a typed column explains.
    pub has_typed_quotes: bool,
    /// A cell is `""`.
    pub has_empty_text: bool,
}

/// How the numbers of a column use points and commas.
#[derive(Clone, Default)]
struct Marks {
    /// The first number with a mark between thousands, and the first one with a fraction.
    grouped: Option<Example>,
    fraction: Option<Example>,
    /// A number has both, so it is no list.
    has_both: bool,
}

impl Evidence {
    /// Adds a cell that is not empty.
    pub fn add(&mut self, line: u64, cell: &str) {
        let example = || (line, excerpt(cell));
        let readings = DECIMALS.map(|decimal| number(cell, decimal));
        self.cells += 1;
        self.booleans += u64::from(boolean(cell).is_some());
        self.boolean_changes.add(line, cell, boolean(cell));
        for (changes, number) in self.number_changes.iter_mut().zip(&readings) {
            changes.add(line, cell, number.as_deref());
        }
        self.numbers += u64::from(readings.iter().any(Option::is_some));
        for (first, _) in self.not_number.iter_mut().zip(&readings).filter(|(_, n)| n.is_none()) {
            first.get_or_insert_with(example);
        }
        for (at, [mark, group_mark]) in [['.', ','], [',', '.']].into_iter().enumerate() {
            let (marks, is_number) = (&mut self.marks[at], readings[at].is_some());
            let [has_fraction, has_groups] =
                [mark, group_mark].map(|it| is_number && cell.contains(it));
            marks.has_both |= has_fraction && has_groups;
            if has_groups {
                marks.grouped.get_or_insert_with(example);
            }
            if has_fraction {
                marks.fraction.get_or_insert_with(example);
            }
        }
        match readings {
            [None, None] => drop(self.not_any_number.get_or_insert_with(example)),
            [Some(point), Some(comma)] if point != comma => {
                self.ambiguous.get_or_insert_with(example);
            }
            _ => {}
        }
    }

    /// Whether the column has no values.
    pub const fn is_empty(&self) -> bool {
        self.cells == 0 && !self.has_empty_text
    }

    /// Reports the cells that a type changes.
    pub fn note_changes(
        &self,
        column_type: ColumnType,
        at: usize,
        name: &str,
        warnings: &mut Warnings,
    ) {
        let (changes, advice) = match column_type {
            ColumnType::Text | ColumnType::Typed => return,
            ColumnType::Boolean => (&self.boolean_changes, "to keep the text, use --text"),
            ColumnType::Number(decimal) => (
                &self.number_changes[decimal as usize],
                "if that is wrong, use --text or --decimal",
            ),
        };
        let Some(((line, cell), value)) = &changes.first else { return };
        warnings.add_many(advice, at, changes.count, || {
            let type_name = column_type.name();
            format!("column {name:?}: {cell} in line {line} is stored as the {type_name} {value}")
        });
    }

    fn allows(&self, decimal: Decimal) -> bool {
        self.not_number[decimal as usize].is_none()
    }

    /// The mark with which all cells are numbers, if there is exactly one.
    fn decimal(&self) -> Option<Decimal> {
        let allowed = DECIMALS.map(|decimal| self.allows(decimal));
        (allowed[0] != allowed[1]).then_some(DECIMALS[usize::from(allowed[1])])
    }

    /// The decimal mark that this column proves for its file. Only a fraction does that.
    pub fn shown_decimal(&self) -> Option<Decimal> {
        self.decimal().filter(|mark| self.marks[*mark as usize].fraction.is_some())
    }

    /// The column's type. `given` is the mark of `--decimal`, and `of_file` the one that the other
    /// columns show.
    pub fn column_type(
        &self,
        given: Option<Decimal>,
        of_file: Option<Decimal>,
        separator: char,
    ) -> Result<ColumnType, Example> {
        if self.cells == 0 {
            return Ok(ColumnType::Text);
        }
        if self.booleans == self.cells {
            return Ok(ColumnType::Boolean);
        }
        let decimal = match (given.or(self.decimal()).or(of_file), &self.ambiguous) {
            (Some(decimal), _) => decimal,
            // A file with commas between its cells uses points in its numbers.
            (None, Some((_, cell))) if separator == ',' && cell.contains('.') => Decimal::Point,
            (None, Some(example)) if self.allows(Decimal::Point) => return Err(example.clone()),
            (None, _) => Decimal::Point,
        };
        if !self.allows(decimal) {
            return Ok(ColumnType::Text);
        }

        // Spreadsheets that use decimal commas put semicolons between their cells.
        let is_european = decimal == Decimal::Comma && separator == ';';
        let Marks { grouped, fraction, has_both } = &self.marks[decimal as usize];
        let doubt = match (grouped, fraction) {
            _ if given.is_some() || *has_both => None,
            // `443,993` may be a list, and `1.100.200` a version.
            (Some(cell), _) if !is_european || of_file != Some(decimal) => Some(cell),
            // Other columns cannot show that `80,443` is no list.
            (_, Some(cell)) if decimal == Decimal::Comma => {
                (!is_european || self.decimal().is_none()).then_some(cell)
            }
            _ => None,
        };
        doubt.cloned().map_or(Ok(ColumnType::Number(decimal)), Err)
    }

    /// The cell that makes a column text, although at least half of its cells are numbers.
    pub fn exception(&self) -> Option<&Example> {
        let first = self.not_any_number.as_ref().or(self.not_number.iter().flatten().max());
        first.filter(|_| 2 * self.numbers >= self.cells)
    }
}
