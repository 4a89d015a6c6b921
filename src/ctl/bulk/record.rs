//! [`Record`]: the fields of one row of separated text, as the parser of the `csv` crate reads
//! them.
//!
//! The parser accepts any input. This module adds what the loaders need to refuse a damaged file:
//! whether a quote is still open, and how each field was quoted.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder, Terminator};

/// The parser needs a separator of one byte. This one stands for a longer one, and is never UTF-8.
const STAND_IN: u8 = 0xff;

/// How a file separates and quotes its fields.
#[derive(Clone, Copy)]
pub struct Dialect {
    /// The character between fields.
    pub separator: char,
    /// If this is `false`, every quote is an ordinary character, and every line is a record.
    pub has_quotes: bool,
    /// Spaces may surround the quotes of a field.
    pub skips_spaces: bool,
    /// The last of so many fields includes all later ones, and their separators.
    pub max_fields: usize,
}

/// How a field was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quoting {
    /// It does not begin with a quote.
    Plain,
    /// Quotes enclose it.
    Quoted,
    /// It continues after its closing quote.
    Broken,
}

/// Where a field is in the text of its record.
#[derive(Clone, Copy)]
pub struct Field {
    pub start: usize,
    /// The byte after its last one.
    pub end: usize,
    pub quoting: Quoting,
}

/// One record, which is reused for the next one.
pub struct Record {
    dialect: Dialect,
    parser: Box<Reader>,
    /// The last line, with its end.
    line: Vec<u8>,
    /// The parser's output for one field of that line.
    output: Vec<u8>,
    /// The fields without their quotes, and the separators between them.
    text: Vec<u8>,
    fields: Vec<Field>,
    /// The field whose closing quote is still to come: its start, and its bytes in the file so far.
    open: Option<(usize, usize)>,
    /// A line feed has ended the record before the end of its line.
    ends_early: bool,
}

impl Record {
    /// A record without fields.
    pub fn new(dialect: Dialect) -> Self {
        let Dialect { separator, has_quotes, .. } = dialect;
        let parser = ReaderBuilder::new()
            .delimiter(if separator.is_ascii() { separator as u8 } else { STAND_IN })
            .terminator(Terminator::Any(b'\n'))
            .quoting(has_quotes)
            .build();
        let (line, output, text, fields) = Default::default();
        let parser = Box::new(parser);
        Self { dialect, parser, line, output, text, fields, open: None, ends_early: false }
    }

    /// Begins the next record with this line, or continues an open one.
    pub fn add_line(&mut self, line: &[u8]) {
        if !self.is_open() {
            self.text.clear();
            self.fields.clear();
            self.ends_early = false;
            // The parser would skip the line.
            if line.is_empty() {
                return self.fields.push(Field { start: 0, end: 0, quoting: Quoting::Plain });
            }
        }

        let mut input = std::mem::take(&mut self.line);
        self.copy_for_parser(line, &mut input);
        self.output.resize(self.output.len().max(input.len() + 1), 0);
        let mut rest = &input[..];
        while let Some(after) = self.read_field(rest) {
            rest = after;
        }
        self.line = input;
    }

    fn copy_for_parser(&self, line: &[u8], input: &mut Vec<u8>) {
        input.clear();
        if self.dialect.separator.is_ascii() {
            input.extend_from_slice(line);
        } else {
            let line = String::from_utf8_lossy(line);
            let parts = Vec::from_iter(line.split(self.dialect.separator).map(str::as_bytes));
            input.extend(parts.join(&STAND_IN));
        }
        input.push(b'\n');
    }

    /// Reads one field, and returns the rest of the line if another field follows.
    fn read_field<'a>(&mut self, mut input: &'a [u8]) -> Option<&'a [u8]> {
        let Dialect { separator, has_quotes, skips_spaces, max_fields } = self.dialect;
        let is_space = |byte: &&u8| skips_spaces && **byte == b' ';
        let mut is_quoted = self.is_open();
        if !is_quoted && has_quotes {
            let unindented = &input[input.iter().take_while(is_space).count()..];
            is_quoted = unindented.starts_with(b"\"");
            input = if is_quoted { unindented } else { input };
        }

        let (start, earlier_bytes) = self.open.take().unwrap_or((self.text.len(), 0));
        let (result, read, written) = self.parser.read_field(input, &mut self.output);
        let mut encoded = [0; 4];
        let separator_bytes = separator.encode_utf8(&mut encoded).as_bytes();
        let mut widened = 0;
        if separator.is_ascii() {
            self.text.extend_from_slice(&self.output[..written]);
        } else {
            let parts = Vec::from_iter(self.output[..written].split(|byte| *byte == STAND_IN));
            widened = (parts.len() - 1) * (separator_bytes.len() - 1);
            self.text.extend(parts.join(separator_bytes));
        }
        let ReadFieldResult::Field { record_end } = result else {
            self.open = Some((start, earlier_bytes + read + widened));
            return None;
        };

        let mut quoting = Quoting::Plain;
        if is_quoted {
            let written = &input[..read - 1];
            let spaces = written.iter().rev().take_while(is_space).count();
            let written = &written[..written.len() - spaces];
            self.text.truncate(self.text.len() - spaces);

            // Two quotes enclose an intact field, and each quote within it was doubled.
            let field = &self.text[start..];
            let intact = field.len() + 2 + field.iter().filter(|byte| **byte == b'"').count();
            let is_intact =
                written.ends_with(b"\"") && earlier_bytes + written.len() + widened == intact;
            quoting = if is_intact { Quoting::Quoted } else { Quoting::Broken };
        }

        let end = self.text.len();
        match self.fields.get_mut(max_fields - 1) {
            Some(last) => last.end = end,
            None => self.fields.push(Field { start, end, quoting }),
        }
        if record_end {
            self.ends_early = read < input.len();
            return None;
        }
        self.text.extend_from_slice(separator_bytes);
        Some(&input[read..])
    }

    /// Records that the last line of an open field has ended with `\r\n`.
    pub fn keep_return(&mut self) {
        if let Some((_, bytes)) = &mut self.open {
            self.text.insert(self.text.len() - 1, b'\r');
            *bytes += 1;
        }
    }

    /// Whether the last line has ended within quotes, so that the record needs another line.
    pub const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether the last line has more text after a line feed that is outside quotes.
    pub const fn ends_early(&self) -> bool {
        self.ends_early
    }

    /// The fields without their quotes, and the separators between them.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// The complete fields. A record that is not open has at least one.
    pub fn fields(&self) -> &[Field] {
        &self.fields
    }
}
