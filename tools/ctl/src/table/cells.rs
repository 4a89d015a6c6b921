//! The type of a CSV column, which all of its cells determine together.
//!
//! Invariants:
//! - A column is converted only if every cell of it can be. Otherwise all of its cells are stored as text, unchanged.
//! - No digit is lost: `007` is text, and `1.10` keeps its zero.
//! - `1,234` is ambiguous. `--decimal`, the file's other numbers, or the separator must determine the mark; otherwise the file is refused.

use super::args::Decimal;
use super::json_string;
use super::parts::excerpt;
use serde_json::value::RawValue;

/// Marks between thousands that are never a decimal mark. A plain space is not one, because phone numbers have it.
const GROUP_MARKS: [char; 4] = ['\u{a0}', '\u{202f}', '\'', '’'];
/// Both marks, in the order of their discriminants.
pub const DECIMALS: [Decimal; 2] = [Decimal::Point, Decimal::Comma];

/// What the cells of a column become.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ColumnType {
    Text,
    Boolean,
    Number(Decimal),
}

impl ColumnType {
    /// The value of a cell; `None` if it is not of this type.
    pub fn value(self, cell: &str) -> Option<Box<RawValue>> {
        let json = match self {
            Self::Text => return Some(json_string(cell)),
            Self::Boolean => boolean(cell)?.to_string(),
            Self::Number(decimal) => number(cell, decimal)?,
        };
        RawValue::from_string(json).ok()
    }
}

fn boolean(cell: &str) -> Option<bool> {
    [true, false].into_iter().find(|value| cell.eq_ignore_ascii_case(&value.to_string()))
}

/// A number with this decimal mark, as JSON.
pub fn number(cell: &str, decimal: Decimal) -> Option<String> {
    let (mark, group_mark) = if decimal == Decimal::Point { ('.', ',') } else { (',', '.') };
    let (sign, unsigned) = cell.strip_prefix(['-', '−']).map_or(("", cell), |rest| ("-", rest));
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = digits.split_once(mark).map_or((digits, None), |(w, f)| (w, Some(f)));
    let groups: Vec<&str> = whole.split(|c| c == group_mark || GROUP_MARKS.contains(&c)).collect();
    let is_whole = match groups[..] {
        [""] => fraction.is_some(),
        [only] => is_digits(only) && (only == "0" || !only.starts_with('0')),
        // An IPv4 address.
        [_, _, _, _] if fraction.is_none() && whole.contains('.') => false,
        [first, ref later @ ..] => {
            is_digits(first)
                && first.len() <= 3
                && !first.starts_with('0')
                && exponent.is_empty()
                && later.iter().all(|group| group.len() == 3 && is_digits(group))
        }
        [] => false,
    };
    // Codes such as `1E10` have an exponent without a sign.
    let is_exponent = exponent.is_empty()
        || exponent[1..]
            .strip_prefix(['+', '-'])
            .map_or(fraction.is_some() && is_digits(&exponent[1..]), is_digits);
    if !is_whole || !is_exponent || !fraction.is_none_or(is_digits) {
        return None;
    }
    let whole = if whole.is_empty() { "0".to_owned() } else { groups.concat() };
    match fraction {
        Some(fraction) => Some(format!("{sign}{whole}.{fraction}{exponent}")),
        // A longer one is an identifier.
        None if format!("{sign}{whole}").parse::<i64>().is_err() => None,
        None => Some(format!("{sign}{whole}{exponent}")),
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// A cell for a message: its line, and the beginning of its text.
type Example = (u64, String);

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
    /// The first cell that is a number only with a decimal comma.
    comma: Option<Example>,
}

impl Evidence {
    /// Adds a cell that is not empty.
    pub fn add(&mut self, line: u64, cell: &str) {
        let example = || (line, excerpt(cell));
        let readings = DECIMALS.map(|decimal| number(cell, decimal));
        self.cells += 1;
        self.booleans += u64::from(boolean(cell).is_some());
        self.numbers += u64::from(readings.iter().any(Option::is_some));
        for (first, _) in self.not_number.iter_mut().zip(&readings).filter(|(_, n)| n.is_none()) {
            first.get_or_insert_with(example);
        }
        match readings {
            [None, None] => drop(self.not_any_number.get_or_insert_with(example)),
            [None, Some(_)] => drop(self.comma.get_or_insert_with(example)),
            [Some(point), Some(comma)] if point != comma => {
                self.ambiguous.get_or_insert_with(example);
            }
            _ => {}
        }
    }

    fn allows(&self, decimal: Decimal) -> bool {
        self.not_number[decimal as usize].is_none()
    }

    /// The mark with which all cells are numbers, if there is exactly one.
    pub fn decimal(&self) -> Option<Decimal> {
        let allowed = DECIMALS.map(|decimal| self.allows(decimal));
        (allowed[0] != allowed[1]).then_some(DECIMALS[usize::from(allowed[1])])
    }

    /// The column's type. `given` is the mark of `--decimal`, and `of_file` the one that the other columns show.
    pub fn column_type(
        &self,
        given: Option<Decimal>,
        of_file: Option<Decimal>,
        separator: char,
    ) -> Result<ColumnType, Example> {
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
        Ok(if self.allows(decimal) { ColumnType::Number(decimal) } else { ColumnType::Text })
    }

    /// A cell that this mark may misread, because the column itself does not prove the mark.
    pub fn doubt(&self, mark: Decimal, separator: char) -> Option<&Example> {
        match (mark, separator) {
            (Decimal::Comma, ',') => self.comma.as_ref(),
            _ if self.decimal().is_some() => None,
            (Decimal::Point, ',') => self.ambiguous.as_ref().filter(|(_, cell)| cell.contains(',')),
            _ => self.ambiguous.as_ref(),
        }
    }

    /// The cell that makes a column text, although at least half of its cells are numbers.
    pub fn exception(&self) -> Option<&Example> {
        let first = self.not_any_number.as_ref().or(self.not_number.iter().flatten().max());
        first.filter(|_| 2 * self.numbers >= self.cells)
    }
}
