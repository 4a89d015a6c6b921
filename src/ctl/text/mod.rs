//! Text in and out: results, errors, exit codes, escapes, words, and the lines of files.

pub mod document;
pub mod escapes;
pub mod exit;
pub mod files;
pub mod output;
pub mod printable;
pub mod readable;
pub mod text_lines;
pub mod words;
