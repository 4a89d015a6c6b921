//! Tab at the prompt: the names of commands and of their options, as clap knows them.

use clap::Command;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

/// Completes the word before the cursor.
pub struct Completion {
    commands: Command,
}

impl Completion {
    pub fn new(mut commands: Command) -> Self {
        // It adds `help` and `--help`.
        commands.build();
        Self { commands }
    }

    /// Where the word before the cursor begins, and what it may become.
    fn candidates(&self, line: &str) -> (usize, Vec<String>) {
        let start = line.rfind([' ', '\t']).map_or(0, |space| space + 1);
        let (before, word) = line.split_at(start);
        let mut command = &self.commands;
        for name in before.split_ascii_whitespace() {
            match command.find_subcommand(name.to_lowercase()) {
                Some(subcommand) => command = subcommand,
                // An argument. Most commands that take one have no subcommands.
                None if command.has_subcommands() && command.get_positionals().next().is_none() => {
                    return (start, Vec::new());
                }
                None => {}
            }
        }
        let mut names: Vec<String> = if word.starts_with('-') {
            let options = command.get_arguments().filter(|option| !option.is_hide_set());
            options.filter_map(|option| Some(format!("--{}", option.get_long()?))).collect()
        } else {
            let subcommands = command.get_subcommands();
            subcommands.flat_map(Command::get_name_and_visible_aliases).map(str::to_owned).collect()
        };
        if start == 0 {
            names.push("quit".to_owned());
        }
        names.retain(|name| name.starts_with(&word.to_lowercase()));
        names.sort_unstable();
        names.iter_mut().for_each(|name| name.push(' '));
        (start, names)
    }
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.candidates(&line[..cursor]))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}
impl Validator for Completion {}
impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::Args;
    use clap::CommandFactory;

    #[test]
    fn commands_and_their_options_are_completed() {
        let completion = Completion::new(Args::command());
        for (line, start, expected) in [
            ("pu", 0, &["put "][..]),
            ("S", 0, &["scan ", "set ", "slowlog ", "stats ", "status "]),
            ("q", 0, &["quit "]),
            ("member pro", 7, &["promote "]),
            ("scan --prefix a --rev", 16, &["--reverse "]),
            ("set k v --if-a", 8, &["--if-absent "]),
            ("put pu", 4, &[]),
            ("bogus pu", 6, &[]),
        ] {
            let (at, names) = completion.candidates(line);
            assert_eq!(
                (at, &names[..]),
                (start, &expected.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>()[..]),
                "{line}"
            );
        }
    }
}
