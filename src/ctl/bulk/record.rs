//! [`Record`]: the fields of one row of separated text. It is the only reader of quotes in files.
//!
//! A field that begins with a quote continues to its closing quote, even across separators and
//! lines. Two quotes within it stand for one. Any other quote is an ordinary character.

/// How a file separates and quotes its fields.
#[derive(Clone, Copy)]
pub struct Dialect {
    /// The character between fields.
    pub separator: char,
    /// If this is `false`, every quote is an ordinary character, and every line is a record.
    pub has_quotes: bool,
    /// Spaces may precede the opening quote of a field.
    pub skips_spaces: bool,
    /// The last of so many fields includes all later ones, and their separators.
    pub max_fields: usize,
}

/// Where a field is in the text of its record.
#[derive(Clone, Copy)]
pub struct Field {
    /// Its first byte.
    pub start: usize,
    /// The end of the text that was within quotes, if the field began with a quote.
    pub quoted_end: Option<usize>,
    /// The byte after its last one.
    pub end: usize,
}

/// One record, which is reused for the next one.
#[derive(Clone)]
pub struct Record {
    dialect: Dialect,
    /// The fields without their quotes, and the separators between them.
    text: Vec<u8>,
    fields: Vec<Field>,
    /// The start of a field whose closing quote is still to come.
    open: Option<usize>,
}

impl Record {
    /// A record without fields.
    pub const fn new(dialect: Dialect) -> Self {
        Self { dialect, text: Vec::new(), fields: Vec::new(), open: None }
    }

    /// Begins the next record with this line, or continues an open one.
    pub fn add_line(&mut self, mut rest: &[u8]) {
        let mut encoded = [0; 4];
        let separator = self.dialect.separator.encode_utf8(&mut encoded).as_bytes();
        if self.is_open() {
            self.text.push(b'\n');
        } else {
            self.text.clear();
            self.fields.clear();
        }
        loop {
            let mut field = Field { start: self.text.len(), quoted_end: None, end: 0 };
            let quoted = match self.open.take() {
                Some(start) => {
                    field.start = start;
                    Some(rest)
                }
                None => self.after_opening_quote(rest),
            };
            if let Some(quoted) = quoted {
                let Some(after) = self.add_quoted(quoted) else {
                    self.open = Some(field.start);
                    return;
                };
                rest = after;
                field.quoted_end = Some(self.text.len());
            }
            let length = find(rest, separator);
            field.end = self.text.len() + length.unwrap_or(rest.len());
            match self.fields.get_mut(self.dialect.max_fields - 1) {
                Some(last) => last.end = field.end,
                None => self.fields.push(field),
            }
            let Some(length) = length else { return self.text.extend_from_slice(rest) };
            let (taken, later) = rest.split_at(length + separator.len());
            self.text.extend_from_slice(taken);
            rest = later;
        }
    }

    fn after_opening_quote<'a>(&self, field: &'a [u8]) -> Option<&'a [u8]> {
        let is_skipped = |byte: &&u8| self.dialect.skips_spaces && **byte == b' ';
        let spaces = field.iter().take_while(is_skipped).count();
        field[spaces..].strip_prefix(b"\"").filter(|_| self.dialect.has_quotes)
    }

    /// Adds the text up to the closing quote, and returns the rest. `None`: the line ends first.
    fn add_quoted<'a>(&mut self, mut rest: &'a [u8]) -> Option<&'a [u8]> {
        while let Some(length) = find(rest, b"\"") {
            self.text.extend_from_slice(&rest[..length]);
            rest = &rest[length + 1..];
            let Some(after_pair) = rest.strip_prefix(b"\"") else { return Some(rest) };
            self.text.push(b'"');
            rest = after_pair;
        }
        self.text.extend_from_slice(rest);
        None
    }

    /// Whether the last line has ended within quotes, so that the record needs another line.
    pub const fn is_open(&self) -> bool {
        self.open.is_some()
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

/// The position of the first `character`, which is given in UTF-8.
fn find(text: &[u8], character: &[u8]) -> Option<usize> {
    match character {
        [only] => text.iter().position(|byte| byte == only),
        _ => text.windows(character.len()).position(|window| window == character),
    }
}
