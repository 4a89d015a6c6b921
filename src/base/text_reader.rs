//! The one place where the bytes of a file become text.
//!
//! A byte-order mark names the encoding. Without one, the caller names it. Nothing is guessed, and
//! invalid bytes are an error. Line ends stay as they are.
//!
//! ```
//! use beachdb_base::text_reader::{Decoding, decode};
//!
//! let saved_by_notepad = b"\xff\xfek\0\t\0v\0";
//! assert_eq!(decode(saved_by_notepad, Decoding::UTF_8).unwrap(), "k\tv");
//! ```

use encoding_rs::{Decoder, DecoderResult, Encoding};
use std::io::{self, BufRead, BufReader, Read};

const BUFFER_BYTES: usize = 64 << 10;

/// How to read a file that has no byte-order mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decoding {
    /// It is text in this encoding.
    Text(&'static Encoding),
    /// It may have any bytes, which pass through unchanged.
    Bytes,
}

impl Decoding {
    /// The default for all files.
    pub const UTF_8: Self = Self::Text(&encoding_rs::UTF_8_INIT);
}

/// Decodes a whole file. An error names the line. With [`Decoding::Bytes`], each byte that is not
/// UTF-8 becomes U+FFFD.
pub fn decode(bytes: &[u8], decoding: Decoding) -> Result<String, String> {
    let mut text = Vec::new();
    if let Err(error) = TextReader::new(bytes, decoding).read_to_end(&mut text) {
        let line = 1 + text.iter().filter(|byte| **byte == b'\n').count();
        return Err(format!("line {line}: {error}; save the file as UTF-8"));
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Reads a file as UTF-8, without its byte-order mark. It returns all valid text before it fails
/// with [`io::ErrorKind::InvalidData`].
pub struct TextReader<R> {
    input: BufReader<R>,
    decoding: Decoding,
    /// `None` before the first read, and while bytes pass through.
    decoder: Option<Decoder>,
    has_begun: bool,
    /// The decoded text, which was returned up to `taken`.
    text: Vec<u8>,
    taken: usize,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Reading,
    Ended,
    Invalid,
}

impl<R: Read> TextReader<R> {
    /// Nothing is read before the first call of [`Read::read`].
    pub fn new(input: R, decoding: Decoding) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            decoding,
            decoder: None,
            has_begun: false,
            text: Vec::new(),
            taken: 0,
            state: State::Reading,
        }
    }

    fn begin(&mut self) -> io::Result<()> {
        let head = self.input.fill_buf()?;
        let marked = Encoding::for_bom(head).map(|(encoding, _)| encoding);
        self.decoder = match self.decoding {
            Decoding::Text(encoding) => Some(encoding.new_decoder()),
            Decoding::Bytes => marked.map(Encoding::new_decoder),
        };
        self.has_begun = true;
        Ok(())
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let is_first = !self.has_begun;
        if is_first {
            self.begin()?;
        }
        let Some(decoder) = &mut self.decoder else { return self.input.read(into) };

        while self.taken == self.text.len() && self.state == State::Reading {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            self.text.resize(BUFFER_BYTES.min(3 * bytes.len() + 16), 0);
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, is_last);
            self.input.consume(read);
            self.text.truncate(written);
            self.taken = 0;
            self.state = match result {
                DecoderResult::Malformed(..) => State::Invalid,
                DecoderResult::InputEmpty if is_last => State::Ended,
                _ => State::Reading,
            };
        }

        // UTF-16 without a mark is often valid UTF-8, but no text begins with a NUL character.
        if is_first && self.text.iter().take(2).any(|byte| *byte == 0) {
            let why =
                "the text has NUL characters, like UTF-32, or UTF-16 without a byte-order mark";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        if self.taken == self.text.len() && self.state == State::Invalid {
            let why = format!("the text is not valid {}", decoder.encoding().name());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let read = (&self.text[self.taken..]).read(into)?;
        self.taken += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, big_endian: bool) -> Vec<u8> {
        let units = std::iter::once(0xfeff).chain(text.encode_utf16());
        units.flat_map(|u| if big_endian { u.to_be_bytes() } else { u.to_le_bytes() }).collect()
    }

    #[test]
    fn text_is_the_same_in_every_encoding() {
        // Characters of one and two units, at every position of a buffer's end.
        for ahead in 0..3 {
            let text = "a".repeat(ahead) + &"k\tKöln 🏖\r\n".repeat(9000);
            let marked = format!("\u{feff}{text}").into_bytes();
            for file in [text.clone().into(), marked, utf16(&text, false), utf16(&text, true)] {
                for decoding in [Decoding::UTF_8, Decoding::Bytes] {
                    assert!(decode(&file, decoding).unwrap() == text);
                }
            }
        }
        let czech = Decoding::Text(encoding_rs::WINDOWS_1250);
        assert_eq!(decode(b"Dvo\xf8\xe1k", czech).unwrap(), "Dvořák");
        assert_eq!(decode(&utf16("ř", true), czech).unwrap(), "ř");
    }

    #[test]
    fn bytes_pass_through_only_on_request() {
        for bytes in [&b"a\0"[..], b"\xff", b"\xef\xbb", b"\xe4\xf6\t\xfc", b"\xff\xf0k\0\t"] {
            let mut read = Vec::new();
            TextReader::new(bytes, Decoding::Bytes).read_to_end(&mut read).unwrap();
            assert_eq!(read, bytes);
            assert!(decode(bytes, Decoding::UTF_8).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn error_names_the_line_and_the_encoding() {
        for (bytes, cause) in [
            (&b"a\nb\nK\xf6ln\n"[..], "line 3: the text is not valid UTF-8"),
            (b"\xff\xfek\0\t", "not valid UTF-16LE"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"k\0\t\0v\0", "without a byte-order mark"),
        ] {
            let why = decode(bytes, Decoding::UTF_8).unwrap_err();
            assert!(why.contains(cause), "{why}");
        }
    }

    #[test]
    fn short_line_is_returned_before_the_next_one() {
        struct Waits;
        impl Read for Waits {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::WouldBlock.into())
            }
        }
        let mut line = [0; 3];
        TextReader::new((&b"ls\n"[..]).chain(Waits), Decoding::UTF_8)
            .read_exact(&mut line)
            .unwrap();
        assert_eq!(&line, b"ls\n");
    }
}
