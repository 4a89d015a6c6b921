//! The prompt: the same commands, one connection kept. Words may be 'in single quotes' or "quoted
//! with \xNN".

mod saved_lines;

use super::dispatch;
use crate::cli::args::{Command, Flags};
use crate::cli::backslashes::Backslashes;
use crate::cli::completion::Completion;
use crate::cli::table_args::Table;
use crate::cli::{habits, help};
use crate::cluster::session::Session;
use crate::process::worker::{self, Worker};
use crate::text::output::{Failure, Output};
use crate::text::words;
use beachdb_proto::text::Token;
use clap::{CommandFactory, FromArgMatches, Parser};
use rustyline::Editor;
use rustyline::error::ReadlineError;
use saved_lines::SavedLines;
use std::os::unix::process::ExitStatusExt;

/// The line that makes the worker connect and name the server. No command is empty.
const GREETING: &str = "";
const MAY_BE_APPLIED: &str = "writes that it has already sent may have been applied";

/// Commands of the prompt; enter quit to leave
#[derive(Parser, Debug)]
#[command(name = "", no_binary_name = true, disable_version_flag = true, help_template = help::template::<Command>())]
pub(crate) struct Line {
    #[command(flatten)]
    flags: Flags,
    #[command(subcommand)]
    pub(super) command: Command,
}

/// A parsed line.
pub(crate) enum Entered {
    /// To be run.
    Line(Box<Line>),
    /// To be printed.
    Help(String),
    /// `quit` or `exit`.
    Quit,
}

/// Reads and runs lines until end of input, `quit`, or `exit`.
pub fn run(session: &mut Session) -> Result<(), Failure> {
    let no_editor = |e| Failure::Failed(format!("no line editor: {e}"));
    let config = SavedLines::config().map_err(no_editor)?;
    let (mut saved, history) = SavedLines::load(config.clone());
    let mut editor = Editor::with_history(config, history).map_err(no_editor)?;
    editor.set_helper(Some(Completion::new(Line::command())));
    let mut parser = line_parser();
    let mut worker_parser = parser.clone();
    let mut worker = Worker::new(|line: &str| execute(session, &mut worker_parser, line));
    let mut run = |line: &str, only_reads: bool| {
        let ended = worker.run(line);
        match ended.map_err(|e| Failure::Failed(format!("cannot start a process: {e}")))? {
            None => {}
            Some(status) if status.signal() != Some(nix::libc::SIGINT) => {
                eprintln!("beachctl: the command has ended with {status}; {MAY_BE_APPLIED}");
            }
            // The terminal has printed `^C` without a line end.
            Some(_) if only_reads => eprintln!(""),
            Some(_) => eprintln!("\nbeachctl: interrupted; {MAY_BE_APPLIED}"),
        }
        Ok::<_, Failure>(())
    };
    run(GREETING, true)?;
    loop {
        let entered = match editor.readline("beachdb> ") {
            Ok(entered) => entered,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(e) => return Err(Failure::Failed(format!("cannot read the terminal: {e}"))),
        };
        worker::take_interrupt();
        let lines: Vec<&str> = commands(&entered).collect();
        for (at, typed) in lines.iter().enumerate() {
            if worker::take_interrupt() {
                eprintln!("beachctl: pasted lines that were skipped: {}", lines.len() - at);
                break;
            }
            let line = typed.trim();
            // A line that is not remembered is no reason to stop.
            drop(editor.add_history_entry(line));
            match parse(&mut parser, line.as_bytes()) {
                // Such a line is not saved, because it may be a login or a pasted secret.
                Err(message) => eprintln!("{message}"),
                Ok(Entered::Help(help)) => print!("{help}"),
                Ok(Entered::Quit) => return Ok(()),
                Ok(Entered::Line(parsed)) => {
                    use Command as C;
                    if !typed.starts_with(' ') && !may_have_value(&parsed.command) {
                        saved.add(line);
                    }
                    let only_reads = matches!(
                        parsed.command,
                        C::Watch(_)
                            | C::Monitor(_)
                            | C::Top(_)
                            | C::Scan(_)
                            | C::Keys(_)
                            | C::Export(_)
                            | C::Backup(_)
                    );
                    run(line, only_reads)?;
                }
            }
        }
    }
}

/// Whether the arguments may contain a value, which the history's file must not get.
fn may_have_value(command: &Command) -> bool {
    match command {
        Command::Put(put) => put.value.is_some(),
        Command::Elect(elect) => elect.value.is_some(),
        Command::Lock(lock) => !lock.holding.command.is_empty(),
        Command::Table(Table::Put(_) | Table::Set(_)) | Command::Frame(_) => true,
        _ => false,
    }
}

/// Runs a line that the prompt has checked, in the worker.
fn execute(session: &mut Session, parser: &mut clap::Command, line: &str) {
    if line == GREETING {
        let endpoints = session.global.endpoints.join(",");
        match session.client().map(|c| c.server().map(|h| h.server.clone()).unwrap_or_default()) {
            Ok(server) => println!("{server} at {endpoints}; help lists the commands, quit leaves"),
            Err(e) => eprintln!("beachctl: {e}; trying again with each command"),
        }
    } else if let Ok(Entered::Line(line)) = parse(parser, line.as_bytes())
        && let Err((failure, out)) = line.run(session)
    {
        // The prompt has no exit code.
        let _code: std::process::ExitCode = failure.report(out);
    }
}

impl Line {
    /// Runs the command with the line's own options; a failure is to be reported as they say.
    pub(super) fn run(&self, session: &mut Session) -> Result<(), (Box<Failure>, Output)> {
        let (flags, out) = (session.global.flags, session.out);
        session.global.flags.exactly_once |= self.flags.exactly_once;
        session.global.flags.explain |= self.flags.explain;
        session.out.json |= self.flags.json;
        let result = dispatch::run(session, &self.command);
        let result = result.map_err(|failure| (Box::new(failure), session.out));
        (session.global.flags, session.out) = (flags, out);
        result
    }
}

/// The commands in what was entered: a paste comes as one, with its line ends, and perhaps with the
/// byte-order mark of its file.
fn commands(entered: &str) -> impl Iterator<Item = &str> {
    let lines = entered.lines().map(|line| line.trim_start_matches('\u{feff}'));
    lines.filter(|line| !line.trim().is_empty() && !line.trim().starts_with('#'))
}

/// The parser for [`parse`]. Building it takes much longer than parsing a line, so callers keep it.
pub(crate) fn line_parser() -> clap::Command {
    Backslashes::for_prompt(Line::command())
}

/// Parses one line. The error is a message for the user.
pub(crate) fn parse(parser: &mut clap::Command, line: &[u8]) -> Result<Entered, String> {
    let is_raw = |word: &Token| !word.quoted && word.bytes == b"--raw";
    let typed = words::split(line, true)?;
    // JSON has escapes of its own.
    let name =
        typed.iter().find(|word| !word.is_keyword("beachctl") && !word.bytes.starts_with(b"--"));
    let has_json = name.is_some_and(|name| name.is_keyword("table"));
    // That of `frame encode` is about its output.
    let raw = has_json || typed.iter().any(is_raw) && !typed[0].is_keyword("frame");
    let mut tokens = if raw { typed } else { words::split(line, false)? };
    if tokens.len() > 1 && tokens[0].is_keyword("beachctl") {
        // A line of a shell, pasted.
        tokens.remove(0);
    }
    if let [word] = &tokens[..]
        && (word.is_keyword("quit") || word.is_keyword("exit"))
    {
        return Ok(Entered::Quit);
    }
    let mut words = Vec::with_capacity(tokens.len());
    for (i, token) in tokens.iter().enumerate() {
        words.push(match std::str::from_utf8(&token.bytes) {
            Ok(text) if i == 0 => text.to_lowercase(),
            Ok(text) if raw => text.to_owned(),
            // The commands resolve escapes themselves, so that their arguments are text here. It
            // may name a file, which has none.
            Ok(text) if !text.is_ascii() => text.replace('\\', "\\\\"),
            Err(_) if has_json => return Err("table takes UTF-8 only".to_owned()),
            Err(_) if raw => return Err("--raw takes UTF-8 only".to_owned()),
            _ => crate::text::escapes::show(&token.bytes, false),
        });
    }
    let matches = parser.try_get_matches_from_mut(words);
    match matches.and_then(|matches| Line::from_arg_matches(&matches)) {
        Ok(line) => Ok(Entered::Line(Box::new(line))),
        Err(e) if !e.use_stderr() => Ok(Entered::Help(e.to_string())),
        Err(e) => Err(words::open_quote(&tokens).unwrap_or_else(|| habits::advise(e).to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn parse(line: &[u8]) -> Result<Entered, String> {
        super::parse(&mut line_parser(), line)
    }

    fn command(line: &str) -> Command {
        match parse(line.as_bytes()) {
            Ok(Entered::Line(line)) => line.command,
            Ok(_) => panic!("{line}: no command"),
            Err(e) => panic!("{line}: {e}"),
        }
    }

    fn put(line: &str) -> (String, Option<String>, Option<PathBuf>) {
        let Command::Put(put) = command(line) else { panic!("{line}: no put") };
        (put.key, put.value, put.file)
    }

    #[test]
    fn lines_are_the_commands_of_the_shell() {
        assert_eq!(
            put("PUT \"a key\" \\x00\\\\"),
            ("a key".into(), Some("\\x00\\\\".into()), None)
        );
        assert_eq!(put("set beach 'fine sand'").1.as_deref(), Some("fine sand"));
        assert!(matches!(command("scan --prefix a --limit 3"), Command::Scan(_)));
        assert!(matches!(command("ls user/"), Command::Keys(_)));
        assert!(matches!(command("rm --prefix user/"), Command::Del(_)));
        assert!(matches!(parse(b"EXIT"), Ok(Entered::Quit)));
        assert!(matches!(parse(b"help put"), Ok(Entered::Help(help)) if help.contains("--raw")));
        for (line, why) in [
            ("nonsense", "unrecognized"),
            ("get \"open", "not closed"),
            ("put beach 'fine sand", "the quote before fine is not closed"),
        ] {
            assert!(parse(line.as_bytes()).err().unwrap().contains(why), "{line}");
        }
    }

    #[test]
    #[ignore = "long"]
    fn lines_may_be_those_of_help() {
        let pages = help::tests::examples("", &Line::command());
        let examples = pages.iter().flat_map(|(_, examples)| examples);
        let examples = examples.map(|example| example.trim_start_matches("beachctl "));
        let examples = examples.map(|example| example.split(" | ").next().unwrap());
        // Those of the connection are for the shell, and so are files.
        let is_shells = |line: &str| {
            [" > ", "--endpoints", "--timeout", "--user "].iter().any(|s| line.contains(s))
        };
        let lines: Vec<&str> = examples.filter(|line| !is_shells(line)).collect();
        assert!(lines.len() >= 30, "{lines:?}");
        for line in lines {
            command(&format!("beachctl {line}"));
        }
    }

    #[test]
    fn earlier_lines_do_not_change_the_parser() {
        let describe = |parsed| match parsed {
            Ok(Entered::Line(line)) => format!("{line:?}"),
            Ok(Entered::Help(text)) | Err(text) => text,
            Ok(Entered::Quit) => "quit".to_owned(),
        };
        let lines = [
            "help",
            "--json put k v",
            "put k",
            "put k v",
            "--prefix a",
            "lease",
            "help lease show",
        ];
        let mut parser = line_parser();
        for line in lines.repeat(2).into_iter().map(str::as_bytes) {
            assert_eq!(describe(super::parse(&mut parser, line)), describe(parse(line)));
        }
    }

    #[test]
    fn raw_words_are_exactly_as_typed() {
        let value = |line| put(line).1.unwrap();
        assert_eq!(value(r"put k C:\temp --raw"), r"C:\temp");
        assert_eq!(value(r#"put k '{"a": "b\n"}' --raw"#), r#"{"a": "b\n"}"#);
        assert_eq!(value(r"put k 'C:\\temp'"), r"C:\\temp", "with its escape");
    }

    /// A file name at the prompt can have any letters, because only keys and values have escapes.
    #[test]
    fn a_files_name_may_have_any_letters() {
        let (key, _, file) = put("put caf\\xc3\\xa9\\\\ --file café.txt");
        assert_eq!(file, Some(PathBuf::from("café.txt")));
        assert_eq!(key, "café\\\\", "with its backslash as an escape");
    }

    /// Each line of pasted text is a command.
    #[test]
    fn each_line_of_a_paste_is_a_command() {
        let pasted: Vec<&str> = commands("\u{feff}put k v\r\n\n# a comment\nget k\n").collect();
        assert_eq!(pasted, ["put k v", "get k"]);
    }
}
