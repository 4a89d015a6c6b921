//! Commands on standard input that is no terminal: a file, a pipe, or a program that reads each
//! answer before it sends the next command.
//!
//! The script ends at the first command that fails. A `get` or `mget` that finds nothing has an
//! answer, so that the next command is run; the exit code is then that of the `get`. When the
//! reader of the output has ended, as `head` does, a further command is an error: it could be a
//! write.

use super::repl::{Entered, line_parser, parse};
use crate::cli::args::{Command, Frame, FrameExplain, FrameInput};
use crate::cli::table_args::Table;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::text_lines::TextLines;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_base::text_reader::Decoding;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Longest line: every byte of a key and a value as `\xNN`, the words, and options.
const MAX_LINE_BYTES: usize = 4 * (MAX_KEY_BYTES + MAX_VALUE_BYTES) + 1024;

/// Reads and runs lines until the end of input, `quit`, or `exit`.
pub fn run(session: &mut Session) -> Result<(), Failure> {
    let mut lines = TextLines::open(Path::new("-"), Decoding::UTF_8, MAX_LINE_BYTES)?
        .with_advice("save the script in the encoding UTF-8, and write binary data with escapes");
    let mut parser = line_parser();
    let mut is_empty = true;
    let mut missing = None;
    let mut is_read = true;
    while lines.advance().map_err(Failure::Failed)? {
        let text = lines.line().trim_ascii();
        if text.is_empty() || text.starts_with(b"#") {
            continue;
        }
        is_empty = false;
        let refused = |why: String| {
            let why = lines.syntax_error(&in_one_line(&why));
            Failure::Usage(format!("{why}; this line and those after it were not run"))
        };
        let entered = match parse(&mut parser, text).map_err(refused)? {
            Entered::Quit => break,
            _ if !is_read => {
                let why =
                    "the reader of the output has ended; this line and those after it were not run";
                return Err(Failure::Failed(lines.at(why)));
            }
            Entered::Line(line) => line,
            Entered::Help(help) => {
                match write!(std::io::stdout(), "{help}").map_err(Failure::from) {
                    Err(Failure::OutputClosed) => is_read = false,
                    written => written?,
                }
                continue;
            }
        };
        if reads_stdin(&entered.command) {
            return Err(refused("the script itself is stdin: name a file".into()));
        }
        let result = entered.run(session).map_err(|(failure, out)| (*failure, out));
        // The answer may be waited for.
        let flushed = std::io::stdout().flush().map_err(|e| (Failure::from(e), session.out));
        match (result.and(flushed), &entered.command) {
            (Ok(()), _) => {}
            (
                Err((failure @ Failure::Silent, _)),
                Command::Get(_) | Command::Mget(_) | Command::Table(Table::Get(_)),
            ) => {
                missing = missing.or(Some(failure));
            }
            (Err((Failure::OutputClosed, _)), _) => is_read = false,
            (Err((failure, out)), _) => {
                eprintln!("beachctl: {}", lines.at("failed; the lines after it were not run"));
                session.out = out;
                return Err(failure);
            }
        }
    }
    if is_empty {
        let why = "no command was given, as an argument or on stdin; see beachctl --help";
        return Err(Failure::Usage(why.into()));
    }
    missing.map_or(Ok(()), Err)
}

/// An error of the command line without its usage.
fn in_one_line(why: &str) -> String {
    let (what, _) = why.split_once("\n\nUsage:").unwrap_or((why, ""));
    let what = what.strip_prefix("error: ").unwrap_or(what);
    let lines = what.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join("; ").replace(":; ", ": ")
}

/// Whether a command would read the rest of the script as its data.
fn reads_stdin(command: &Command) -> bool {
    let is_stdin = |file: &Option<PathBuf>| file.as_ref().is_some_and(|f| f.as_os_str() == "-");
    match command {
        Command::Put(put) => is_stdin(&put.file),
        Command::Batch(batch) => batch.file.as_os_str() == "-",
        Command::Txn(txn) => txn.file.as_os_str() == "-",
        Command::Load(load) => load.file.as_os_str() == "-",
        Command::Import(import) => import.file.as_os_str() == "-",
        Command::Table(Table::Put(put)) => is_stdin(&put.file),
        Command::Table(Table::Load(load)) => load.file.as_os_str() == "-",
        Command::Frame(Frame::Decode(input) | Frame::Explain(FrameExplain { input, .. })) => {
            let FrameInput { hex, file, .. } = input;
            is_stdin(file) || file.is_none() && hex.is_empty() || hex.iter().any(|word| word == "-")
        }
        _ => false,
    }
}
