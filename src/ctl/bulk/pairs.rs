//! [`Pairs`]: the rows of a tab-separated file of keys and values.
//!
//! Blank lines and the header count as lines of the file, and are skipped. With `--quoted`, a row
//! may have several lines. A row that has two plausible meanings is an error.

use super::chunks::{Chunks, FileRow, Format};
use super::input::Input;
use super::progress::Progress;
use super::record::{Dialect, Field, Quoting, Record};
use super::repeats::RepeatedKeys;
use super::warnings::excerpt;
use crate::cli::args::Load;
use crate::text::text_lines::TextLines;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_proto::text;

/// Longest row: a key and a value with every byte escaped, and the tab.
const MAX_ROW_BYTES: usize = 4 * (MAX_KEY_BYTES + MAX_VALUE_BYTES) + 1;
/// A key, a value, and the columns after it.
const MAX_FIELDS: usize = 3;
/// The header is among so many rows.
const HEAD_ROWS: usize = 50;

/// Reads a file row by row.
struct Pairs<'a> {
    args: &'a Load,
    /// The last row that was read, and its first line.
    row: Record,
    first_line: u64,
    header: Option<HeadRow>,
}

/// One of the first rows of a file, in lowercase.
#[derive(Clone)]
struct HeadRow {
    line: u64,
    key: String,
    value: String,
    has_tab: bool,
}

impl HeadRow {
    fn has_usual_names(&self) -> bool {
        let is_key = ["key", "keys", "id", "name", "setting"].contains(&&*self.key);
        let is_value = ["value", "values", "val", "data"].contains(&&*self.value);
        is_key && is_value
    }

    /// Whether it may name the columns of the rows `below`.
    fn may_be_header(&self, below: &[Self]) -> bool {
        let is_word = |text: &str| {
            !text.is_empty() && text.chars().all(|c| c.is_alphabetic() || " _()".contains(c))
        };
        let is_number = |row: &Self| row.value.replace(',', ".").parse::<f64>().is_ok();
        let heads_numbers = below.len() > 1 && below.iter().all(is_number) && !is_number(self);
        let has_usual_name = self.key == "key" || self.key == "id" || self.value == "value";
        self.has_usual_names()
            || is_word(&self.key)
                && is_word(&self.value)
                && (heads_numbers || has_usual_name && !below.is_empty())
    }
}

/// Checks the whole file, and returns a reader at its first line.
pub fn check<'a>(input: &Input, args: &'a Load) -> Result<Chunks<'a>, String> {
    let lines = || input.lines(MAX_ROW_BYTES).map(TextLines::advising_raw);
    let header = Pairs::new(args, None).find_header(&mut lines()?)?;
    let progress = Progress::new("load", "checked", Some(input.bytes));
    Pairs::new(args, header.clone()).check(&mut lines()?, progress)?;
    Ok(Chunks::new(lines()?, Box::new(Pairs::new(args, header)), &args.sending))
}

impl<'a> Pairs<'a> {
    fn new(args: &'a Load, header: Option<HeadRow>) -> Self {
        let dialect = Dialect {
            separator: '\t',
            has_quotes: args.quoted,
            skips_spaces: false,
            max_fields: MAX_FIELDS,
        };
        Self { args, row: Record::new(dialect), first_line: 0, header }
    }

    fn find_header(mut self, lines: &mut TextLines) -> Result<Option<HeadRow>, String> {
        let mut rows = Vec::new();
        while rows.len() < HEAD_ROWS && self.read_row(lines)? {
            if self.has_data() {
                rows.push(self.head_row());
            }
        }
        // A title has no second column.
        let titles = rows.iter().take_while(|row| row.value.is_empty()).count();
        let first = rows[titles..].split_first();
        let likely = first.filter(|(row, below)| row.may_be_header(below)).map(|(row, _)| row);
        let named = rows.iter().find(|row| row.has_usual_names());

        if !self.args.skip_header {
            // The output of scan has no header.
            let may_have_one = !self.args.no_header && !self.args.escapes;
            let is_loaded = |row: &&HeadRow| row.line >= self.args.sending.resume_from;
            let near_top = rows.iter().take(titles + 4).find(|row| row.has_usual_names());
            return match likely.or(near_top).filter(is_loaded) {
                Some(row) if may_have_one => Err(lines.at_line(
                    row.line,
                    "the row looks like a header; use --skip-header to skip it, or --no-header to load it",
                )),
                _ => Ok(None),
            };
        }

        let Some(top) = rows.first() else { return Ok(None) };
        // A row with an empty last cell may be the header itself, unless a blank line follows it.
        let is_apart = |header: &HeadRow| {
            rows[..titles].last().is_none_or(|title| !title.has_tab || title.line + 1 < header.line)
        };
        let rival = match (likely, named) {
            (Some(header), _)
                if header.has_usual_names() || named.is_none() && is_apart(header) =>
            {
                return Ok(Some(header.clone()));
            }
            (_, Some(rival)) => rival,
            _ if titles > 0 && titles < rows.len() => &rows[titles],
            _ => return Ok(Some(top.clone())),
        };
        Err(lines.at_line(
            rival.line,
            &format!(
                "this row may be the header, and line {} a title above it; instead of \
                 --skip-header, name the first line of data with --resume-from",
                top.line
            ),
        ))
    }

    fn head_row(&self) -> HeadRow {
        let cell = |at: usize| {
            let field = self.row.fields().get(at);
            let bytes = field.map_or(&[][..], |field| &self.row.text()[field.start..field.end]);
            // No name is longer.
            let text = String::from_utf8_lossy(&bytes[..bytes.len().min(100)]);
            text.trim().trim_matches('"').to_lowercase()
        };
        let has_tab = self.row.fields().len() > 1;
        HeadRow { line: self.first_line, key: cell(0), value: cell(1), has_tab }
    }

    fn check(mut self, lines: &mut TextLines, mut progress: Progress) -> Result<(), String> {
        let mut keys = RepeatedKeys::new(self.args.keep_last);
        let (mut row, mut batch) = (FileRow::default(), WriteBatch::new());
        while self.read_row(lines)? {
            if self.is_loaded() {
                let at = |why: String| lines.at_line(self.first_line, &why);
                self.decode(&mut row).and_then(|()| self.check_meaning()).map_err(at)?;
                batch.clear();
                row.add_to(&mut batch, lines)?;
                keys.add(row.line, &row.key, &row.value)?;
            }
            progress.follow(lines);
        }
        drop(progress);
        keys.check(lines.name())?;
        super::warnings::print(lines.truncation_warning().as_slice());
        Ok(())
    }

    fn read_row(&mut self, lines: &mut TextLines) -> Result<bool, String> {
        if !lines.advance()? {
            return Ok(false);
        }
        let first = lines.number();
        self.first_line = first;
        self.add_line(lines)?;
        while self.row.is_open() {
            if lines.has_extra_return() {
                self.row.keep_return();
            }
            if !lines.advance()? {
                return Err(lines.at(&format!("the quote of line {first} is not closed")));
            }
            self.add_line(lines)?;
            if self.row.text().len() > MAX_ROW_BYTES {
                return Err(lines.at(&format!(
                    "longer than any key and value: is the quote of line {first} not closed?"
                )));
            }
        }
        Ok(true)
    }

    fn add_line(&mut self, lines: &TextLines) -> Result<(), String> {
        let line = lines.line();
        // The first line has ended with a lone carriage return, which may also have been data.
        if line.contains(&b'\n') && line != b"\n" {
            let why = "the file has different kinds of line ends; if its carriage returns are data, use --raw";
            return Err(lines.at(why));
        }
        self.row.add_line(line.strip_prefix(b"\n").unwrap_or(line));
        Ok(())
    }

    /// The key and the value of the last row, before their escapes are decoded.
    fn written(&self) -> Result<[&[u8]; 2], String> {
        let row = self.row.text();
        let [key, value, ..] = self.row.fields() else {
            let cause = if row.iter().any(|byte| b";,|".contains(byte)) {
                "; save a CSV file as tab-separated text, or use table load"
            } else {
                "; a title needs a header below it, and --skip-header"
            };
            return Err(format!("no tab: expected KEY<TAB>VALUE{cause}"));
        };
        Ok([&row[..key.end], &row[value.start..]])
    }

    /// Replaces `row` with the last row that was read.
    fn decode(&self, row: &mut FileRow) -> Result<(), String> {
        row.line = self.first_line;
        for (written, stored) in self.written()?.into_iter().zip([&mut row.key, &mut row.value]) {
            if self.args.escapes {
                *stored = text::unescape(written).map_err(|e| e.to_string())?;
            } else {
                written.clone_into(stored);
            }
        }
        Ok(())
    }

    /// Refuses the last row if it may mean something else than what would be stored.
    fn check_meaning(&self) -> Result<(), String> {
        let Load { raw, escapes, quoted, .. } = *self.args;
        let written = self.written()?;
        for Field { start, end, quoting } in self.row.fields().iter().copied() {
            let field = &self.row.text()[start..end];
            let joins_rows = field.contains(&b'\n') && field.contains(&b'\t') && !raw;
            if quoting == Quoting::Broken || joins_rows {
                return Err(format!(
                    "the quotes do not enclose one field: {}; if they are a part of the text, \
                     use --raw instead of --quoted",
                    shown(field)
                ));
            }
        }
        if raw {
            return Ok(());
        }

        if self.row.fields().len() == MAX_FIELDS {
            return Err("the row has more than two columns; to store its tabs in the value, use \
                        --raw. To keep the columns apart, use table load"
                .into());
        }
        if !escapes && let Some(field) = written.into_iter().find(|field| has_escapes(field)) {
            return Err(format!(
                "{} has escapes; if scan has written the file, use --escapes. To store the \
                 backslashes, use --raw",
                shown(field).replace(r"\\", r"\")
            ));
        }
        if !escapes
            && !quoted
            && let Some(field) = written.into_iter().find(|it| is_in_quotes(it))
        {
            return Err(format!(
                "{} is in quotes; use --quoted to remove them, or --raw to store them",
                shown(field)
            ));
        }
        Ok(())
    }

    /// The rows before `--resume-from` are not even decoded, because they may be invalid.
    fn is_loaded(&self) -> bool {
        self.first_line >= self.args.sending.resume_from && self.has_data()
    }

    fn has_data(&self) -> bool {
        !is_blank(self.row.text()) && !self.is_heading()
    }

    /// Whether the last row is the header, is above it, or repeats it, as in files that were
    /// joined.
    fn is_heading(&self) -> bool {
        let Some(header) = &self.header else { return false };
        let is_repeated = || {
            let row = self.head_row();
            (row.key, row.value) == (header.key.clone(), header.value.clone())
        };
        self.first_line <= header.line || header.has_usual_names() && is_repeated()
    }
}

impl Format for Pairs<'_> {
    fn next_row(&mut self, lines: &mut TextLines, row: &mut FileRow) -> Result<bool, String> {
        while self.read_row(lines)? {
            if self.is_loaded() {
                self.decode(row).map_err(|why| lines.at_line(self.first_line, &why))?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn shown(field: &[u8]) -> String {
    excerpt(&String::from_utf8_lossy(field))
}

/// Whether a row has no data: nothing, spaces, or the tabs of an empty one.
fn is_blank(line: &[u8]) -> bool {
    line.iter().all(|b| *b == b' ') || line.iter().all(|b| *b == b'\t')
}

/// Whether a field looks like one that a spreadsheet quoted, or like the first line of one.
fn is_in_quotes(field: &[u8]) -> bool {
    let has_open_quote = || field.iter().filter(|b| **b == b'"').count() % 2 == 1;
    field.starts_with(b"\"") && (field.ends_with(b"\"") || has_open_quote())
}

/// Whether a field has the escapes that `scan` prints, and no invalid ones.
fn has_escapes(field: &[u8]) -> bool {
    field.contains(&b'\\')
        && field.windows(2).any(|pair| pair == b"\\x" || pair == b"\\\\")
        && text::unescape(field).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::{BatchRef, Op};
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        load: Load,
    }

    /// Each chunk as `FIRST-LAST KEY=VALUE …`.
    fn load(file: impl AsRef<[u8]>, options: &str) -> Result<String, String> {
        let words = ["load", "-", "--tsv"].into_iter().chain(options.split_whitespace());
        let args = Line::parse_from(words).load;
        let input =
            Input::copy_of(&mut file.as_ref(), "f".into(), args.encoded.decoding(args.raw))?;
        let (mut chunks, mut out) = (check(&input, &args)?, Vec::new());
        while let Some(chunk) = chunks.next_chunk() {
            out.push(format!("{}-{}", chunk.first_line, chunk.last_line));
            for op in BatchRef::parse(chunk.batch.as_bytes()).unwrap().ops() {
                let Op::Put { key, value } = op else { panic!("{op:?}") };
                out.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
            }
        }
        assert_eq!(chunks.failed, None);
        Ok(out.join(" "))
    }

    #[test]
    fn rows_are_cut_into_chunks() {
        let file = "a\t1\n\t\n  \nb\t2\nc\t\n\nd\t4";
        assert_eq!(load(file, "--batch-lines 2").unwrap(), "1-4 a=1 b=2 5-7 c= d=4");
        assert_eq!(load(file, "--resume-from 5").unwrap(), "5-7 c= d=4");
        assert_eq!(load(file, "--resume-from 8").unwrap(), "");
        assert_eq!(load("", "--skip-header").unwrap(), "");
    }

    #[test]
    fn header_and_title_are_skipped_however_the_file_was_saved() {
        for head in
            ["key\tvalue\n", "\nKEY\tValue\n", "Prices\nkey\tvalue\n", "Prices\t\n\nsku\tprice\n"]
        {
            for end in ["\n", "\r\n", "\r"] {
                let file = format!("{head}a\t1\nb\t2\n").replace('\n', end);
                assert!(load(&file, "--skip-header").unwrap().ends_with(" a=1 b=2"), "{file:?}");
                assert!(load(&file, "").unwrap_err().contains("--skip-header"), "{file:?}");
            }
        }
        let joined = "key\tvalue\na\t1\nkey\tvalue\nb\t2\n";
        assert_eq!(load(joined, "--skip-header").unwrap(), "2-4 a=1 b=2");
    }

    #[test]
    fn ambiguous_row_is_refused_with_its_line_and_flag() {
        for (file, given, line, flag, loaded) in [
            (&b"key\tvalue\n"[..], "", 1, "--no-header", "key=value"),
            (b"a\t1\nb\tK\xf6ln\n", "", 2, "--raw", r"b=K\xf6ln"),
            (b"a\t1\nb\tK\xf6ln\n", "", 2, "--encoding latin1", r"b=K\xc3\xb6ln"),
            (b"a\t1\nb\tK\\xc3\\xb6ln\n", "", 2, "--escapes", r"b=K\xc3\xb6ln"),
            (b"a\t\\\\nas\n", "", 1, "--raw", r"a=\\\\nas"),
            (b"a\t\"v, \"\"w\"\"\"\n", "", 1, "--quoted", r#"a=v, \"w\""#),
            (b"a\t1\nb\t\"one\r\ntwo\"\n", "", 2, "--quoted", r"b=one\r\ntwo"),
            (b"a\t1\t2\n", "", 1, "--raw", r"a=1\t2"),
            (b"a\t1\r2\nb\t3\n", "", 2, "--raw", r"a=1\r2 b=3"),
            (b"a\t1\nb\t2\na\t3\n", "", 3, "--keep-last", "a=1 b=2 a=3"),
            (b"Report\t2026\nkey\tvalue\na\t1\n", "--skip-header", 2, "--resume-from 3", "3-3 a=1"),
            (b"Report\nsku\tcolor\na\tred\n", "--skip-header", 2, "--resume-from 3", "3-3 a=red"),
        ] {
            let why = load(file, given).unwrap_err();
            let name = flag.split(' ').next().unwrap();
            assert!(why.starts_with(&format!("f line {line}: ")) && why.contains(name), "{why}");
            assert!(load(file, flag).unwrap().ends_with(loaded), "{why}");
        }
        assert_eq!(load("a\t1\na\t1\n", "").unwrap(), "1-2 a=1 a=1", "nothing is lost");
    }

    #[test]
    fn invalid_row_is_refused_with_its_cause() {
        for (file, options, cause) in [
            ("a\t1\nno tab\n", "", "f line 2: no tab"),
            ("\tv\n", "", "f line 1: empty key"),
            ("key;value\r\na;1\r\n", "", "CSV"),
            ("a\t1\nb\t\"2\n", "--quoted", "the quote of line 2 is not closed"),
            ("a\t\"x\" y\n", "--quoted", "do not enclose"),
            ("a\t\"x\nb\t12\"\n", "--quoted", "do not enclose"),
        ] {
            let why = load(file, options).unwrap_err();
            assert!(why.contains(cause), "{why}");
        }
    }
}
