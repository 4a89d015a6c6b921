//! [`Parser`]: a safe interface to the events of libyaml, from which Go's parser also descends.
//!
//! The safe crates on top of libyaml either drop the spelling of a value, or panic on some input.

use libyaml_rs as sys;
use std::ffi::CStr;
use std::mem::MaybeUninit;

/// With any other tag, a value is text.
const TYPE_TAGS: [&str; 5] = ["bool", "float", "int", "merge", "null"];

pub enum Event {
    /// Only a plain scalar can be a number, a boolean, or null.
    Scalar {
        text: String,
        is_plain: bool,
    },
    Alias(String),
    List,
    Mapping,
    /// The end of a list, of a mapping, or of the text.
    End,
}

pub struct Parser<'a> {
    /// An initialized parser that this value owns. It points to itself, so it must not move.
    raw: *mut sys::yaml_parser_t,
    text: &'a str,
    /// The line of the last event or error, from 0.
    line: u64,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str) -> Self {
        let raw = Box::into_raw(Box::<sys::yaml_parser_t>::new_uninit()).cast();
        // SAFETY: `raw` can hold a parser, and the text outlives it.
        unsafe {
            assert!(sys::yaml_parser_initialize(raw).ok, "it only allocates memory");
            sys::yaml_parser_set_input_string(raw, text.as_ptr(), text.len() as u64);
        }
        Self { raw, text, line: 0 }
    }

    pub const fn line_number(&self) -> u64 {
        self.line + 1
    }

    /// The next event, with the anchor that it defines.
    pub fn next_event(&mut self) -> Result<(Event, Option<String>), String> {
        loop {
            let mut event = MaybeUninit::uninit();
            // SAFETY: the parser is initialized, and `event` can hold the result.
            if !unsafe { sys::yaml_parser_parse(self.raw, event.as_mut_ptr()) }.ok {
                return Err(self.problem());
            }

            // SAFETY: the call has filled the event. It is deleted once, after its last use.
            let copy = unsafe {
                let event = event.assume_init_mut();
                self.line = event.start_mark.line;
                let copy = copy_event(event);
                sys::yaml_event_delete(event);
                copy
            };
            if let Some(copy) = copy {
                return Ok(copy);
            }
        }
    }

    fn problem(&mut self) -> String {
        // SAFETY: the parser is initialized.
        let parser = unsafe { &*self.raw };
        self.line = parser.problem_mark.line;

        // A forbidden character has only an offset.
        if parser.error == sys::YAML_READER_ERROR {
            let before = self.text.bytes().take(parser.problem_offset as usize);
            self.line = before.filter(|byte| *byte == b'\n').count() as u64;
        }
        // SAFETY: the problem is null, or a constant C string.
        let problem = unsafe { copy_string(parser.problem.cast()) }.unwrap_or_default();
        format!("the file is damaged, or is not YAML: {problem}")
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: the parser is initialized, comes from a box, and is not used again.
        unsafe {
            sys::yaml_parser_delete(self.raw);
            drop(Box::from_raw(self.raw));
        }
    }
}

/// Returns `None` for an event that only separates documents.
///
/// # Safety
/// The parser has filled the event, and it has not been deleted.
unsafe fn copy_event(event: &sys::yaml_event_t) -> Option<(Event, Option<String>)> {
    let data = &event.data;
    // SAFETY: the type selects the field of the union, whose pointers live as long as the event.
    // Even an empty scalar has a buffer.
    unsafe {
        Some(match event.type_ {
            sys::YAML_SCALAR_EVENT => {
                let scalar = &data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                let text = String::from_utf8_lossy(bytes).into_owned();
                let is_plain = match copy_string(scalar.tag) {
                    Some(tag) => TYPE_TAGS.contains(&tag.trim_start_matches("tag:yaml.org,2002:")),
                    None => scalar.plain_implicit,
                };
                (Event::Scalar { text, is_plain }, copy_string(scalar.anchor))
            }
            sys::YAML_ALIAS_EVENT => {
                (Event::Alias(copy_string(data.alias.anchor).unwrap_or_default()), None)
            }
            sys::YAML_SEQUENCE_START_EVENT => {
                (Event::List, copy_string(data.sequence_start.anchor))
            }
            sys::YAML_MAPPING_START_EVENT => {
                (Event::Mapping, copy_string(data.mapping_start.anchor))
            }
            sys::YAML_STREAM_START_EVENT
            | sys::YAML_DOCUMENT_START_EVENT
            | sys::YAML_DOCUMENT_END_EVENT => return None,
            _ => (Event::End, None),
        })
    }
}

/// # Safety
/// `start` is null, or points to a C string.
unsafe fn copy_string(start: *const u8) -> Option<String> {
    if start.is_null() {
        return None;
    }
    // SAFETY: the caller guarantees it.
    Some(unsafe { CStr::from_ptr(start.cast()) }.to_string_lossy().into_owned())
}
