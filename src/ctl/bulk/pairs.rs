//! [`Pairs`]: the rows of a tab-separated file of keys and values.
//!
//! Blank lines and the title row count as lines of the file, and are skipped. With `--quoted`, a
//! row may have several lines.

use super::chunks::Source;
use super::progress::Progress;
use super::record::{Dialect, Field, Record};
use super::remarks::{Remarks, excerpt};
use super::repeats::RepeatedKeys;
use crate::cli::args::Load;
use crate::text::text_lines::TextLines;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_proto::text;
use std::borrow::Cow;

/// Longest row: a key and a value with every byte escaped, and the tab.
pub const MAX_ROW_BYTES: usize = 4 * (MAX_KEY_BYTES + MAX_VALUE_BYTES) + 1;
/// A key, a value, and the columns after it.
const MAX_FIELDS: usize = 3;

/// Reads a file row by row.
pub struct Pairs<'a> {
    lines: TextLines,
    args: &'a Load,
    line: Vec<u8>,
    /// The last row that was read.
    row: Record,
    first_line: u64,
    /// A line of that row ended with `\r\n` within quotes.
    has_lost_return: bool,
    /// The title row is still to come.
    expects_header: bool,
    /// An earlier row seemed to have quotes, which were kept.
    has_kept_quotes: bool,
    /// `None` if an earlier reading has reported them.
    findings: Option<(Remarks, RepeatedKeys)>,
}

impl<'a> Pairs<'a> {
    /// Reads from the first line, and collects remarks.
    pub fn new(lines: TextLines, args: &'a Load) -> Self {
        let dialect = Dialect {
            separator: '\t',
            has_quotes: args.quoted,
            skips_spaces: false,
            max_fields: MAX_FIELDS,
        };
        Self {
            lines,
            args,
            line: Vec::new(),
            row: Record::new(dialect),
            first_line: 0,
            has_lost_return: false,
            expects_header: args.skip_header,
            has_kept_quotes: false,
            findings: Some(Default::default()),
        }
    }

    /// Reads a file whose remarks [`Pairs::check`] has returned.
    pub fn without_remarks(self) -> Self {
        Self { findings: None, ..self }
    }

    /// Returns the remarks about all rows that a load would write. It stops at an invalid row, as
    /// the load does.
    pub fn check(mut self, mut progress: Progress) -> Vec<String> {
        let mut batch = WriteBatch::new();
        while let Ok(Some(line)) = self.next_row() {
            batch.clear();
            if line >= self.args.sending.resume_from && self.add_to(&mut batch).is_err() {
                break;
            }
            progress.follow(&self.lines);
        }
        self.remark_lines(true)
    }

    fn remark_lines(&self, is_whole_file: bool) -> Vec<String> {
        self.findings.iter().flat_map(|(remarks, _)| remarks.lines(is_whole_file)).collect()
    }

    fn read_row(&mut self) -> Result<bool, String> {
        if !self.lines.next(&mut self.line)? {
            return Ok(false);
        }
        self.first_line = self.lines.number();
        // One value may have a carriage return. After it another key is one too many.
        let lone_returns = self.lines.lone_returns(&self.line);
        let mut pieces = self.line.splitn(2, |b| *b == b'\r');
        if !lone_returns.is_empty() && pieces.nth(1).is_some_and(|rest| rest.contains(&b'\t')) {
            return Err(self.lines.at(&format!("several keys in one line{lone_returns}")));
        }
        self.row.add_line(&self.line);
        self.has_lost_return = false;
        while self.row.is_open() {
            let first = self.first_line;
            self.has_lost_return |= self.lines.ends_with_return();
            if !self.lines.next(&mut self.line)? {
                return Err(self.lines.at(&format!("the quote of line {first} is not closed")));
            }
            self.row.add_line(&self.line);
            if self.row.text().len() > MAX_ROW_BYTES {
                return Err(self.lines.at(&format!(
                    "longer than any key and value: is the quote of line {first} not closed?"
                )));
            }
        }
        Ok(true)
    }

    fn put(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        let row = self.row.text();
        let [key, value, ..] = self.row.fields() else {
            let cause = match self.lines.lone_returns(row) {
                "" if self.has_kept_quotes => "; --quoted reads quoted values of several lines",
                "" if row.iter().any(|b| matches!(b, b';' | b',')) => {
                    "; is it a CSV file? save it as tab-separated text"
                }
                lone_returns => lone_returns,
            };
            return Err(format!("no tab: expected KEY<TAB>VALUE{cause}"));
        };
        let written = [&row[..key.end], &row[value.start..]];
        let stored = |bytes| match self.args.escapes {
            true => text::unescape(bytes).map(Cow::Owned).map_err(|e| e.to_string()),
            false => Ok(Cow::Borrowed(bytes)),
        };
        let key = stored(written[0])?;
        batch.put(&key, &stored(written[1])?).map_err(|e| e.to_string())?;
        self.has_kept_quotes |= !self.args.quoted && written.into_iter().any(is_in_quotes);
        if let Some((mut remarks, mut keys)) = self.findings.take() {
            keys.add(self.first_line, &key, &mut remarks, || shown(&key));
            self.note_fields(&mut remarks, written);
            self.note_lines(&mut remarks);
            self.findings = Some((remarks, keys));
        }
        Ok(())
    }

    /// Notes what may be misread in the last row. `written` is its key and value.
    fn note_fields(&self, remarks: &mut Remarks, written: [&[u8]; 2]) {
        let line = self.first_line;
        if self.row.fields().len() == MAX_FIELDS {
            remarks.add("to keep the columns apart, use table load", 0, || {
                let value = shown(written[1]);
                format!(
                    "line {line} has more than two columns; its value is {value}, with the tabs"
                )
            });
        }
        if !self.args.escapes
            && let Some(field) = written.into_iter().find(|field| has_escapes(field))
        {
            remarks.add("if scan has written the file, use --escapes", 0, || {
                let field = shown(field).replace(r"\\", r"\");
                format!("line {line} has escapes, which are stored as they are written: {field}")
            });
        }
        if !self.args.quoted
            && let Some(field) = written.into_iter().find(|field| is_in_quotes(field))
        {
            remarks.add("use --quoted to remove them", 0, || {
                let field = shown(field);
                format!("line {line} has quotes around its key or value, which are stored: {field}")
            });
        }
        for Field { start, quoted_end, end } in self.row.fields().iter().copied() {
            let Some(quoted_end) = quoted_end else { continue };
            let field = &self.row.text()[start..end];
            let advice = "if the quotes are a part of the text, remove --quoted";
            if field.contains(&b'\n') && field.contains(&b'\t') {
                remarks.add(advice, 0, || {
                    format!("a quote in line {line} joins several lines to {}", shown(field))
                });
            } else if self.row.text().get(quoted_end).is_some_and(|next| *next != b'\t') {
                remarks.add(advice, 1, || {
                    format!(
                        "line {line} continues after a closing quote, and becomes {}",
                        shown(field)
                    )
                });
            }
        }
    }

    /// Notes how the lines of the last row were saved.
    fn note_lines(&self, remarks: &mut Remarks) {
        let line = self.first_line;
        if self.has_lost_return {
            remarks.add("a line end within quotes is stored as LF", 0, || {
                format!("line {line} has a carriage return in {}", shown(self.row.text()))
            });
        }
        let is_in_row = |number: &u64| *number >= line;
        if let Some(line) = self.lines.mixed_at().filter(is_in_row) {
            remarks.push(format!(
                "line {line} ends with a carriage return, unlike line 1; the carriage return is not stored"
            ));
        }
        if let Some(remark) = self.lines.encoding_remark() {
            remarks.add("", 0, || remark);
        }
        if let Some(remark) = self.lines.cut_remark() {
            remarks.push(remark);
        }
    }
}

impl Source for Pairs<'_> {
    fn next_row(&mut self) -> Result<Option<u64>, String> {
        while self.read_row()? {
            if !is_blank(self.row.text()) && !std::mem::take(&mut self.expects_header) {
                return Ok(Some(self.first_line));
            }
        }
        Ok(None)
    }

    fn add_to(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        self.put(batch).map_err(|why| self.lines.at(&why))
    }

    fn row_end(&self) -> (u64, u64) {
        (self.lines.number(), self.lines.position())
    }

    fn remarks(&self) -> Vec<String> {
        self.remark_lines(false)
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
    use crate::bulk::chunks::Chunks;
    use crate::cli::options::Sending;
    use beachdb_base::batch::{BatchRef, Op};

    fn rows<'a>(text: &str, args: &'a Load) -> Pairs<'a> {
        let input = Box::new(std::io::Cursor::new(text.as_bytes().to_vec()));
        Pairs::new(TextLines::new(input, "test".into(), 1000), args)
    }

    fn args(batch_lines: u32, resume_from: u64) -> Load {
        Load {
            file: "-".into(),
            tsv: true,
            escapes: false,
            quoted: false,
            skip_header: false,
            sending: Sending { batch_lines, pipeline: Some(1), resume_from, ack_log: None },
        }
    }

    fn ranges(text: &str, args: &Load) -> (Vec<(u64, u64)>, Option<String>) {
        let mut out = Vec::new();
        let mut input = rows(text, args);
        let mut chunks = Chunks::new(&mut input, &args.sending);
        loop {
            match chunks.next_chunk() {
                Ok(Some(c)) => out.push((c.first_line, c.last_line)),
                Ok(None) => return (out, None),
                Err(why) => return (out, Some(why)),
            }
        }
    }

    #[test]
    fn rows_are_cut_into_chunks() {
        let text = "a\t1\nb\t2\nc\t\nd\t4\ne\t5 \t6";
        assert_eq!(ranges(text, &args(2, 1)), (vec![(1, 2), (3, 4), (5, 5)], None));
        assert_eq!(ranges(text, &args(2, 4)), (vec![(4, 5)], None));
        assert_eq!(ranges(text, &args(2, 6)), (vec![], None));
        assert_eq!(ranges("", &args(2, 1)), (vec![], None));
    }

    #[test]
    fn blank_lines_and_the_title_row_are_in_no_chunk() {
        let text = "\nKEY\tVALUE\r\n\r\na\t1\r\n\t\r\n  \nb\t2\n\n";
        assert_eq!(ranges(text, &args(1, 1)), (vec![(2, 2), (4, 4), (7, 7)], None));
        let titled = |resume_from| Load { skip_header: true, ..args(2, resume_from) };
        assert_eq!(ranges(text, &titled(1)), (vec![(4, 7)], None));
        assert_eq!(ranges(text, &titled(5)), (vec![(7, 7)], None), "the title row is before it");
    }

    #[test]
    fn rows_before_a_bad_one_are_kept() {
        let (kept, why) = ranges("a\t1\nb\t2\nno tab\nd\t4\n", &args(10, 1));
        assert_eq!(kept, [(1, 2)]);
        assert_eq!(why.unwrap(), "test line 3: no tab: expected KEY<TAB>VALUE");
        let (kept, why) = ranges("\tv\n", &args(10, 1));
        assert_eq!(
            (kept.len(), why.unwrap().as_str()),
            (0, "test line 1: empty key: a key has 1 to 8192 bytes")
        );
        let (kept, why) = ranges(&format!("a\t1\n{}\n", "b".repeat(1001)), &args(10, 1));
        assert_eq!(kept, [(1, 1)]);
        assert!(why.unwrap().starts_with("test line 2: longer than "));
    }

    #[test]
    fn files_of_other_forms_are_refused_with_the_cause() {
        for (text, cause) in [
            ("a\t1\rb\t2\rc\t3\r", "carriage returns alone"),
            ("key;value\r\na;1\r\n", "CSV"),
            ("a\t\"one\ntwo\"\n", "--quoted"),
        ] {
            let why = ranges(text, &args(1, 1)).1.expect(text);
            assert!(why.contains(cause), "{why}");
        }
        assert_eq!(ranges("a\t1\r2", &args(10, 1)), (vec![(1, 1)], None), "a value of two lines");
        let windows = "a\t1\r2\t3\r\nb\t4\r\n";
        assert_eq!(ranges(windows, &args(10, 1)), (vec![(1, 2)], None), "a return within a value");
        let titled = Load { skip_header: true, ..args(10, 1) };
        assert!(ranges("KEY\tVALUE\ra\t1\r", &titled).1.unwrap().contains("returns alone"));
    }

    #[test]
    fn quotes_of_a_spreadsheet_are_removed_on_request() {
        let text = "k\t\"Lima, \"\"Peru\"\"\"\r\n\"a\tb\"\t\"one\ntwo\"\t3\" wide\r\nc\t\"\"\r\n";
        let quoted = Load { quoted: true, ..args(10, 1) };
        let mut input = rows(text, &quoted);
        let mut chunks = Chunks::new(&mut input, &quoted.sending);
        let chunk = chunks.next_chunk().unwrap().unwrap();
        assert_eq!((chunk.first_line, chunk.last_line), (1, 4));
        let puts: Vec<_> = BatchRef::parse(chunk.batch.as_bytes()).unwrap().ops().collect();
        let put = |key, value| Op::Put { key, value };
        assert_eq!(
            puts,
            [
                put(b"k", b"Lima, \"Peru\""),
                put(b"a\tb", b"one\ntwo\t3\" wide"),
                put(&b"c"[..], &b""[..])
            ]
        );
        assert!(chunks.next_chunk().unwrap().is_none());
        assert_eq!(ranges(text, &Load { quoted: true, ..args(10, 3) }).0, [(4, 4)]);

        let (kept, why) = ranges("a\t1\nb\t\"2\n", &Load { quoted: true, ..args(1, 1) });
        assert_eq!((kept, why.unwrap().contains("quote of line 2")), (vec![(1, 1)], true));
    }

    #[test]
    fn doubtful_rows_are_reported_with_an_example() {
        let check = |text: &str, args: &Load| rows(text, args).check(Progress::new("", None));
        let plain = args(10, 1);
        let quoted = Load { quoted: true, ..args(10, 1) };
        let escapes = Load { escapes: true, ..args(10, 1) };
        for (text, args, remark) in [
            ("k\t\"v, w\"\n", &plain, r#"stored: "\"v, w\""; use --quoted"#),
            ("k\tZ\\xc3\\xbcrich\n", &plain, r#"written: "Z\xc3\xbcrich"; if scan"#),
            ("a\t1\nC:\\\\temp\tv\n", &plain, "line 2 has escapes"),
            ("a\t1\t2\t3\nb\t4\t\n", &plain, r#"is "1\t2\t3", with the tabs (2 such cases)"#),
            ("a\t1\nb\t2\na\t3\n", &plain, r#"line 3 has the same key as line 1, "a""#),
            ("a\t1\n\\x61\t2\n", &escapes, "line 2 has the same key as line 1"),
            ("a\t\"x\nb\t12\"\n", &quoted, r#"line 1 joins several lines to "x\nb\t12""#),
            ("a\t\"Al\" Y\n", &quoted, r#"closing quote, and becomes "Al Y""#),
            ("a\t\"x\r\ny\"\r\n", &quoted, "within quotes is stored as LF"),
            ("a\t1\nb\t2\r\nc\t3\r\n", &plain, "line 2 ends with a carriage return"),
            ("a\t1\nb\t2", &plain, "check that the file is complete"),
        ] {
            let remarks = check(text, args);
            assert!(remarks.len() == 1 && remarks[0].contains(remark), "{text:?}: {remarks:?}");
        }
        for (text, args) in [
            ("a\tC:\\temp\nb\t\\\\server\\data\nc\t{\"t\": \"x\\n\"}\n", &plain),
            ("a\t\"x\ty\"\nb\t\"x\ny\"\n", &quoted),
            ("a\t\\xc3\\xbc\n", &escapes),
            ("a\t1\t2\na\t3\n", &args(10, 2)),
        ] {
            assert_eq!(check(text, args), [""; 0], "{text:?}");
        }
    }
}
