//! The command line of `table`.

use super::help::{JSON_LOADED, JSON_WRITTEN, Page};
use super::options::{Conditions, Encoded, Sending};
use beachdb_client::table::KeyColumn;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

const PARTS: &str = "\
    A part of the type text is taken literally. A part of the type bytes is text with \\xNN \\n \
    \\r \\t \\\\ \\\" escapes.";

const NO_TABLE: &str = "the table does not exist";

#[derive(Subcommand, Debug)]
pub enum Table {
    Create(Create),
    /// List the tables and their keys
    #[command(visible_alias = "ls")]
    #[command(after_long_help = Page::default()
        .note("The command needs the right to read all keys. It stops after 10,000 tables.")
        .example("beachctl table list")
        .json(r#"Lines: {"table","key":[{"name","type"}]}"#)
        .exit_1("the list is incomplete"))]
    List,
    /// Print the key of a table
    #[command(after_long_help = Page::default()
        .example("beachctl table describe readings")
        .json(r#"{"table","key":[{"name","type"}]}"#)
        .exit_1(NO_TABLE))]
    Describe {
        /// The table
        name: String,
    },
    Put(Put),
    Set(Set),
    /// Print a row as JSON
    #[command(after_long_help = Page::default()
        .note(PARTS)
        .example("beachctl table get readings oslo 1719878400")
        .json(r#"{"found","seq"?,"row"?}"#)
        .exit_1("the table or the row does not exist"))]
    Get(RowKey),
    /// Delete a row
    #[command(visible_aliases = ["delete", "rm"])]
    #[command(after_long_help = Page::default()
        .note("The command succeeds even if the row does not exist.")
        .note(PARTS)
        .example("beachctl table del readings oslo 1719878400")
        .json(JSON_WRITTEN)
        .exit_1(NO_TABLE))]
    Del(RowKey),
    Scan(Scan),
    Load(Load),
    /// Delete a table with all its rows
    #[command(after_long_help = Page::default()
        .note("One operation deletes all keys under NAME/. Stop the table's writers first, \
               because a later write would leave a row behind.")
        .example("beachctl table drop readings")
        .json(JSON_WRITTEN)
        .exit_1(NO_TABLE))]
    Drop {
        /// The table
        name: String,
    },
}

/// Create a table, which is all keys under NAME/
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note("Rows are sorted by the parts of their key. Other columns are not declared: each row is \
           one JSON object.")
    .example("beachctl table create readings --key station:text,at:int")
    .example("beachctl table create users --key name --adopt")
    .json(JSON_WRITTEN)
    .exit_1("keys under NAME/ exist already"))]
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

/// Store a row, in place of any row with this key
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note(PARTS)
    .example(r#"beachctl table put readings oslo 1719878400 '{"c": 17.5, "wind": 3}'"#)
    .example("beachctl table put users ada --file ada.json --if-absent")
    .json(JSON_WRITTEN)
    .exit_1("the table does not exist, a condition does not hold"))]
pub struct Put {
    /// The table
    pub name: String,
    /// The parts of the row's key, and then the row as a JSON object
    #[arg(required = true, value_name = "PART|ROW", allow_negative_numbers = true)]
    pub words: Vec<String>,
    /// Read the row from a file; - is stdin
    #[arg(long)]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub conditions: Conditions,
}

/// Change some columns of a row, and keep the others
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note("A VALUE that is valid JSON is stored as JSON. Any other VALUE is stored as text, but \
           is refused if it begins with {, [, or a double quote. If the row does not exist, it is \
           created.")
    .note("If another client changes the row at the same time, the command reads the row again \
           and retries. Changes to other columns are kept.")
    .note(PARTS)
    .example("beachctl table set readings oslo 1719878400 wind=4 sky=clear")
    .example(r#"beachctl table set users ada 'zip="10115"' --unset phone"#)
    .json(JSON_WRITTEN)
    .exit_1(NO_TABLE))]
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

/// Print rows at one revision, as aligned columns, CSV, or NDJSON
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note("In CSV, text that begins with =, +, -, or @ gets an apostrophe in front, so that a \
           spreadsheet does not run it as a formula. table load removes this apostrophe. Quotes \
           mark text that looks like a number, so the CSV loads back with the same types.")
    .note("Aligned and CSV output have at most 4,096 columns, and begin after the last row was \
           read. Above 16 MiB, they use a file in TMPDIR.")
    .note(PARTS)
    .example("beachctl table scan readings oslo --from 1719878400 --columns at,c")
    .example("beachctl table scan readings --csv --bom")
    .example("beachctl table scan readings --ndjson")
    .json("One line per row: an object with the parts of the key and the columns.")
    .exit_1("the table does not exist, some keys are not rows"))]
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

/// Store the rows of a CSV or NDJSON file
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note("The whole file is checked first. If a row is invalid or ambiguous, nothing is written, \
           and the error names the flag that decides. Each row replaces any stored row with the \
           same key.")
    .note("The header of a CSV file is the first row within 50 lines that names all parts of the \
           key. Its comma, semicolon, tab, or | is the separator. Earlier lines and repeated \
           headers are skipped, and an unnamed column is called column_N.")
    .note("Spaces and quotes around a cell are removed, and empty cells are omitted. A line break \
           within quotes is stored as LF.")
    .note("A column is numeric or boolean only if all its non-empty cells in this file are. Cells \
           such as 007, dates, and percentages are text. Needless quotes also mark text, unless \
           the file quotes every cell. Under a quoted column name, as table scan writes it, each \
           cell has its own type.")
    .note("If a column does not show what 1,234 means, pass --decimal or --text. With semicolons \
           as separators, 17,5 has a decimal comma.")
    .note("Before the first write, a warning shows an example of each way in which cells are \
           changed, or lines are skipped. Use --dry-run to read the warnings first.")
    .note("Rows are sent in batches, as by beachctl load. After a failure, the command reports \
           which lines are durable, and which value of --resume-from continues the load.")
    .example("beachctl table load readings readings.csv --dry-run")
    .example("beachctl table load readings rows.ndjson")
    .example("beachctl table load readings a.txt --columns station,at,-,c --decimal comma")
    .json(JSON_LOADED)
    .json(r#"With --dry-run: {"format","rows","columns":[{"name","type"}],"sample":[ROW]}"#)
    .exit_1("the table does not exist, a row of the file is invalid"))]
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
    #[command(flatten)]
    pub encoded: Encoded,
    #[command(flatten)]
    pub sending: Sending,
    #[command(flatten)]
    pub csv: Csv,
}

/// The options of `table load` for CSV.
#[derive(Args, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "CSV options")]
pub struct Csv {
    /// Read CSV, even if the file begins like JSON
    #[arg(long = "csv", hide_short_help = true)]
    pub is_csv: bool,
    /// The character between cells, or the word tab [default: comma, semicolon, tab, or |]
    #[arg(long, value_name = "CHAR", value_parser = parse_separator)]
    pub separator: Option<char>,
    /// Whether quotes around a cell are removed [default: remove]
    #[arg(long, hide_short_help = true, value_name = "ACTION")]
    pub quotes: Option<Quotes>,
    /// The line of the header [default: the first row that names all parts of the key and is no
    /// title, within the first 50 lines]. With --columns, 0 means no header
    #[arg(long, hide_short_help = true, value_name = "LINE", value_parser = clap::value_parser!(u32).range(0..=HEAD_LINES as i64))]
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
    #[arg(long, hide_short_help = true, value_name = "TEXT", allow_hyphen_values = true)]
    pub null: Vec<String>,
    /// What to do with a last row that begins with a word such as Total
    #[arg(long, hide_short_help = true, value_name = "ACTION")]
    pub total: Option<Total>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Total {
    /// It is a sum, and is not loaded
    Skip,
    /// It is a row like any other
    Keep,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quotes {
    /// Quotes enclose a cell, as spreadsheets write it
    Remove,
    /// Quotes are ordinary characters, and each line is a row
    Keep,
}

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
