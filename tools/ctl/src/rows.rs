//! The rows of a tab-separated file of keys and values.
//!
//! Blank lines and the title row count as lines of the file, and are skipped. With `--quoted` a row may have several lines.

use super::args::Load;
use super::chunks::Source;
use super::output::Failure;
use super::text_lines::TextLines;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_proto::text;

/// Longest row: a key and a value with every byte escaped, and the tab.
const MAX_ROW_BYTES: usize = 4 * (MAX_KEY_BYTES + MAX_VALUE_BYTES) + 1;

/// Reads a file row by row.
pub struct Rows {
    lines: TextLines,
    quoted: bool,
    escapes: bool,
    /// The last row read.
    row: Row,
    /// The title row is still to come.
    header: bool,
    /// The first line that has quotes around its key or value, while they are kept.
    quotes_at: Option<u64>,
}

/// A row: `KEY<TAB>VALUE`.
#[derive(Default)]
struct Row {
    bytes: Vec<u8>,
    /// Where the first tab is.
    tab: Option<usize>,
    first_line: u64,
}

impl Rows {
    /// Opens the file.
    pub fn open(args: &Load) -> Result<Self, Failure> {
        Ok(Self::new(TextLines::open(&args.file, MAX_ROW_BYTES)?, args))
    }

    fn new(lines: TextLines, args: &Load) -> Self {
        Self {
            lines,
            quoted: args.quoted,
            row: Row::default(),
            escapes: args.escapes,
            header: args.skip_header,
            quotes_at: None,
        }
    }

    fn read_row(&mut self) -> Result<bool, String> {
        if !self.lines.next(&mut self.row.bytes)? {
            return Ok(false);
        }
        self.row.first_line = self.lines.number();
        // One value may have a carriage return. After it another key is one too many.
        let lone_returns = self.lines.lone_returns(&self.row.bytes);
        let mut pieces = self.row.bytes.splitn(2, |b| *b == b'\r');
        if !lone_returns.is_empty() && pieces.nth(1).is_some_and(|rest| rest.contains(&b'\t')) {
            return Err(self.lines.at(&format!("several keys in one line{lone_returns}")));
        }
        if !self.quoted {
            self.row.tab = self.row.bytes.iter().position(|b| *b == b'\t');
            return Ok(true);
        }
        let mut line = std::mem::take(&mut self.row.bytes);
        self.row.tab = None;
        let mut is_open = self.row.add_quoted(&line, false);
        while is_open {
            if !self.lines.next(&mut line)? {
                let first = self.row.first_line;
                return Err(self.lines.at(&format!("the quote of line {first} is not closed")));
            }
            self.row.bytes.push(b'\n');
            is_open = self.row.add_quoted(&line, true);
            if self.row.bytes.len() > MAX_ROW_BYTES {
                let first = self.row.first_line;
                return Err(self.lines.at(&format!(
                    "longer than any key and value: is the quote of line {first} not closed?"
                )));
            }
        }
        Ok(true)
    }

    fn put(&mut self, batch: &mut WriteBatch) -> Result<(), String> {
        let line = &self.row.bytes[..];
        let lone_returns = self.lines.lone_returns(line);
        let Some(tab) = self.row.tab else {
            let cause = match self.quotes_at {
                _ if !lone_returns.is_empty() => lone_returns,
                Some(_) => "; --quoted reads quoted values of several lines",
                None if line.iter().any(|b| matches!(b, b';' | b',')) => {
                    "; is it a CSV file? save it as tab-separated text"
                }
                None => "",
            };
            return Err(format!("no tab: expected KEY<TAB>VALUE{cause}"));
        };
        let (key, value) = (&line[..tab], &line[tab + 1..]);
        if !self.quoted && (is_in_quotes(key) || is_in_quotes(value)) {
            self.quotes_at = self.quotes_at.or(Some(self.row.first_line));
        }
        if self.escapes {
            let plain = |bytes| text::unescape(bytes).map_err(|e| e.to_string());
            return batch.put(&plain(key)?, &plain(value)?).map_err(|e| e.to_string());
        }
        batch.put(key, value).map_err(|e| e.to_string())
    }
}

impl Source for Rows {
    fn next_row(&mut self) -> Result<Option<u64>, String> {
        while self.read_row()? {
            if !is_blank(&self.row.bytes) && !std::mem::take(&mut self.header) {
                return Ok(Some(self.row.first_line));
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
        let mut remarks: Vec<String> = self.lines.encoding_remark().into_iter().collect();
        remarks.extend(self.lines.cut_remark());
        if let Some(line) = self.lines.mixed_at() {
            remarks.push(format!(
                "line {line} ends with a carriage return, unlike line 1; the carriage return is not stored"
            ));
        }
        if let Some(line) = self.quotes_at {
            remarks.push(format!(
                "line {line} has quotes around its key or value, which are stored; use --quoted to remove them"
            ));
        }
        remarks
    }
}

impl Row {
    /// Adds a line without the quotes of its fields. `is_open`: a field of the line before includes the beginning of this one.
    /// Returns the same for the next line.
    ///
    /// A field that begins with a quote ends with one. Two quotes within stand for one, and tabs within are data.
    fn add_quoted(&mut self, line: &[u8], mut is_open: bool) -> bool {
        let mut is_start = !is_open;
        let mut bytes = line.iter().peekable();
        while let Some(byte) = bytes.next() {
            match byte {
                b'"' if is_open && bytes.next_if_eq(&&b'"').is_none() => is_open = false,
                b'"' if is_start => is_open = true,
                b'\t' if !is_open => {
                    self.tab = self.tab.or(Some(self.bytes.len()));
                    self.bytes.push(b'\t');
                    is_start = true;
                    continue;
                }
                byte => self.bytes.push(*byte),
            }
            is_start = false;
        }
        is_open
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Sending;
    use crate::chunks::Chunks;
    use beachdb_base::batch::{BatchRef, Op};

    fn rows(text: &str, args: &Load) -> Rows {
        let input = Box::new(std::io::Cursor::new(text.as_bytes().to_vec()));
        Rows::new(TextLines::new(input, "test".into(), 1000), args)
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
        let (mut out, mut input) = (Vec::new(), rows(text, args));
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
        assert!(chunks.next_chunk().unwrap().is_none() && input.remarks().is_empty());
        assert_eq!(ranges(text, &Load { quoted: true, ..args(10, 3) }).0, [(4, 4)]);

        let (kept, why) = ranges("a\t1\nb\t\"2\n", &Load { quoted: true, ..args(1, 1) });
        assert_eq!((kept, why.unwrap().contains("quote of line 2")), (vec![(1, 1)], true));
        let mut input = rows("k\t\"v, w\"\n", &args(10, 1));
        assert_eq!(
            Chunks::new(&mut input, &args(10, 1).sending)
                .next_chunk()
                .unwrap()
                .unwrap()
                .batch
                .len(),
            1
        );
        assert!(input.remarks()[0].contains("--quoted"));
    }
}
