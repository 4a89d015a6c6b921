//! The command line of `table`.

use super::options::{Conditions, Encoded, Sending};
use beachdb_client::table::KeyColumn;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// `table`.
#[derive(Subcommand, Debug)]
pub enum Table {
    /// Create a table, which is all keys under NAME/
    Create(Create),
    /// List the tables and their keys
    #[command(visible_alias = "ls")]
    List,
    /// Print the key of a table
    Describe {
        /// The table
        name: String,
    },
    /// Store a row, in place of any row with this key
    Put(Put),
    /// Change some columns of a row, and keep the others
    Set(Set),
    /// Print a row as JSON
    Get(RowKey),
    /// Delete a row
    #[command(visible_aliases = ["delete", "rm"])]
    Del(RowKey),
    /// Print rows from one snapshot, as aligned columns, CSV, or NDJSON
    Scan(Scan),
    /// Store the rows of a CSV or NDJSON file
    Load(Load),
    /// Delete a table with all its rows
    Drop {
        /// The table
        name: String,
    },
}

/// `table create`.
#[derive(Args, Debug)]
pub struct Create {
    /// The table: letters, digits, - and _
    pub name: String,
    /// The 1 to 8 parts of each row's key; TYPE is text (the default), int, or bytes
    #[arg(long, required = true, value_delimiter = ',', value_name = "NAME:TYPE,…")]
    pub key: Vec<KeyColumn>,
    /// Accept the existing keys under NAME/ as rows, after a check of each one
    #[arg(long)]
    pub adopt: bool,
}

/// `table get` and `table del`.
#[derive(Args, Debug)]
pub struct RowKey {
    /// The table
    pub name: String,
    /// The parts of the row's key
    #[arg(required = true, value_name = "PART", allow_negative_numbers = true)]
    pub parts: Vec<String>,
}

/// `table put`.
#[derive(Args, Debug)]
pub struct Put {
    /// The table
    pub name: String,
    /// The parts of the row's key, and then the row as a JSON object
    #[arg(required = true, value_name = "PART|ROW", allow_negative_numbers = true)]
    pub words: Vec<String>,
    /// Read the row from a file; - is stdin
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// What must be true of the row's key.
    #[command(flatten)]
    pub conditions: Conditions,
}

/// `table set`.
#[derive(Args, Debug)]
pub struct Set {
    /// The table
    pub name: String,
    /// The parts of the row's key, and then the new values
    #[arg(required = true, value_name = "PART|COLUMN=VALUE", allow_negative_numbers = true)]
    pub words: Vec<String>,
    /// Remove this column from the row. Repeatable
    #[arg(long, value_name = "COLUMN")]
    pub unset: Vec<String>,
}

/// `table scan`.
#[derive(Args, Debug)]
pub struct Scan {
    /// The table
    pub name: String,
    /// Print only rows whose keys begin with these parts
    #[arg(value_name = "PART", allow_negative_numbers = true)]
    pub parts: Vec<String>,
    /// Start at this value of the next part
    #[arg(long, value_name = "PART", allow_negative_numbers = true)]
    pub from: Option<String>,
    /// Stop before this value of the next part
    #[arg(long, value_name = "PART", allow_negative_numbers = true)]
    pub to: Option<String>,
    /// Print at most this many rows
    #[arg(long)]
    pub limit: Option<u64>,
    /// Read in descending order, from the last row
    #[arg(long)]
    pub reverse: bool,
    /// Print these columns, in this order [default: the key's parts, and then all columns]
    #[arg(long, value_delimiter = ',', value_name = "NAME,…")]
    pub columns: Vec<String>,
    /// Print CSV with a header
    #[arg(long, conflicts_with_all = ["ndjson", "count"])]
    pub csv: bool,
    /// Begin the CSV with a byte-order mark, so that Excel reads it as UTF-8
    #[arg(long, requires = "csv")]
    pub bom: bool,
    /// Print one JSON object per line, as --json does
    #[arg(long, conflicts_with = "count")]
    pub ndjson: bool,
    /// Print only the number of rows
    #[arg(long)]
    pub count: bool,
}

/// `table load`.
#[derive(Args, Debug)]
pub struct Load {
    /// The table
    pub name: String,
    /// The file to load; - is stdin
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// Check the file, print its first rows and the types of its columns, and write nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Read one JSON object per line [default: if the file begins with {]
    #[arg(long, conflicts_with = "Csv")]
    pub ndjson: bool,
    /// If rows have the same key, keep the last one
    #[arg(long)]
    pub keep_last: bool,
    /// The encoding of the file.
    #[command(flatten)]
    pub encoded: Encoded,
    /// How the rows are sent.
    #[command(flatten)]
    pub sending: Sending,
    /// How CSV is read.
    #[command(flatten)]
    pub csv: Csv,
}

/// The options of `table load` for CSV.
#[derive(Args, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "CSV options")]
pub struct Csv {
    /// Read CSV, even if the file begins like JSON
    #[arg(long = "csv")]
    pub is_csv: bool,
    /// The character between cells, or the word tab [default: comma, semicolon, tab, or |]
    #[arg(long, value_name = "CHAR", value_parser = parse_separator)]
    pub separator: Option<char>,
    /// Whether quotes around a cell are removed [default: remove]
    #[arg(long, value_name = "ACTION")]
    pub quotes: Option<Quotes>,
    /// The line of the header [default: the first row that names all parts of the key and is no
    /// title, within the first 50 lines]. With --columns, 0 means no header
    #[arg(long, value_name = "LINE", value_parser = clap::value_parser!(u32).range(0..=HEAD_LINES as i64))]
    pub header_line: Option<u32>,
    /// Name the columns of a file without a header; - skips a column. To replace a header's names,
    /// add --header-line
    #[arg(long, value_delimiter = ',', value_name = "NAME,…", allow_hyphen_values = true)]
    pub columns: Vec<String>,
    /// The mark before the fraction of a number [default: the one that the file's numbers show]
    #[arg(long, value_name = "MARK")]
    pub decimal: Option<Decimal>,
    /// Store these columns as text, even if their cells look like numbers
    #[arg(long, value_delimiter = ',', value_name = "NAME,…")]
    pub text: Vec<String>,
    /// Treat cells with this text as empty, such as n/a. Repeatable
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub null: Vec<String>,
    /// What to do with a last row that begins with a word such as Total
    #[arg(long, value_name = "ACTION")]
    pub total: Option<Total>,
}

/// What a last row such as `Total,17` is.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Total {
    /// It is a sum, and is not loaded
    Skip,
    /// It is a row like any other
    Keep,
}

/// What a quote at the beginning of a cell means.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quotes {
    /// Quotes enclose a cell, as spreadsheets write it
    Remove,
    /// Quotes are ordinary characters, and each line is a row
    Keep,
}

/// The mark before the fraction of a number.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decimal {
    /// 1,234.5
    Point,
    /// 1.234,5
    Comma,
}

fn parse_separator(text: &str) -> Result<char, &'static str> {
    let separator = if matches!(text, "tab" | "\\t") { Some('\t') } else { text.parse().ok() };
    separator
        .filter(|separator| !matches!(separator, '"' | ' ' | '\n' | '\r'))
        .ok_or("expected the word tab, or one character that is neither a quote nor a space")
}

/// The header begins within so many lines.
pub(crate) const HEAD_LINES: usize = 50;
