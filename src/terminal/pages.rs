//! Man pages and shell completions, generated from the clap definitions of the command line.
//!
//! Every program of `tools` and `loadgen` reads its command line with [`parse`], and so accepts
//! `--write-pages PREFIX` as its only argument. It writes the files below PREFIX, where man, bash,
//! zsh, and fish look for them:
//!
//! ```text
//! share/man/man1/PROGRAM.1  PROGRAM-COMMAND.1 …
//! share/bash-completion/completions/PROGRAM
//! share/zsh/site-functions/_PROGRAM
//! share/fish/vendor_completions.d/PROGRAM.fish
//! ```
//!
//! `beachd` does not include this, to stay small: `beachctl` writes the pages of both.
//! `scripts/release/tree.sh` writes the pages of all programs.

use crate::text::folded;
use clap::builder::Resettable::Reset;
use clap::{Command, Parser};
use clap_complete::{generate, generate_to};
use clap_mangen::Man;
use std::fs;
use std::io;
use std::path::Path;

pub use clap_complete::Shell;

/// The argument that asks for the pages.
const FLAG: &str = "--write-pages";

/// [`Parser::parse`]; but with `--write-pages PREFIX` it writes the program's pages, prints where,
/// and ends the process.
#[must_use]
pub fn parse<C: Parser>() -> C {
    write_if_asked::<C>(&[]);
    C::parse()
}

/// With `--write-pages PREFIX`, writes the pages of this program and of `others`, and ends the
/// process.
pub fn write_if_asked<C: Parser>(others: &[Command]) {
    let mut words = std::env::args_os().skip(1);
    if words.next().is_none_or(|word| word != FLAG) {
        return;
    }
    let Some(prefix) = words.next() else {
        eprintln!("{FLAG} needs a directory, as in {FLAG} /usr/local");
        std::process::exit(2);
    };
    for command in others.iter().cloned().chain([C::command()]) {
        let name = command.get_name().to_owned();
        if let Err(e) = write(command, Path::new(&prefix)) {
            eprintln!("{name}: cannot write pages below {}: {e}", Path::new(&prefix).display());
            std::process::exit(1);
        }
        println!("{name}: man pages and completions are below {}", Path::new(&prefix).display());
    }
    std::process::exit(0)
}

/// Writes the man pages and completions of `command` below `prefix`.
fn write(mut command: Command, prefix: &Path) -> io::Result<()> {
    let name = command.get_name().to_owned();
    // Before the completions have it built: `help` has no page.
    let mut for_man = with_all_options(command.clone()).disable_help_subcommand(true);
    for_man.build();
    let man = prefix.join("share/man/man1");
    fs::create_dir_all(&man)?;
    write_man(for_man, &man)?;
    for (shell, directory) in [
        (Shell::Bash, "share/bash-completion/completions"),
        (Shell::Zsh, "share/zsh/site-functions"),
        (Shell::Fish, "share/fish/vendor_completions.d"),
    ] {
        let directory = prefix.join(directory);
        fs::create_dir_all(&directory)?;
        let file = generate_to(shell, &mut command, &name, &directory)?;
        if shell == Shell::Bash {
            // bash looks for the bare name.
            fs::rename(file, directory.join(&name))?;
        }
    }
    Ok(())
}

/// clap_mangen would omit the description of each option that `-h` hides.
fn with_all_options(command: Command) -> Command {
    command.mut_args(|option| option.hide_short_help(false)).mut_subcommands(with_all_options)
}

/// The script with which `shell` completes `command`.
#[must_use]
pub fn completions(mut command: Command, shell: Shell) -> Vec<u8> {
    let name = command.get_name().to_owned();
    let mut script = Vec::new();
    generate(shell, &mut command, name, &mut script);
    script
}

/// The page of a command, and those of the commands in it.
fn write_man(command: Command, directory: &Path) -> io::Result<()> {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        write_man(inner.clone(), directory)?;
    }
    // clap_mangen would run the lines of the examples together.
    let notes = command.get_after_long_help().or(command.get_after_help()).map(ToString::to_string);
    let page = Man::new(command.after_help(Reset).after_long_help(Reset));
    let mut text = Vec::new();
    page.render(&mut text)?;
    if let Some(notes) = notes {
        text.extend_from_slice(b".SH NOTES\n.nf\n");
        let notes: String = notes.lines().map(fit_to_page).collect();
        for line in notes.lines() {
            text.extend_from_slice(escaped(line).as_bytes());
            text.push(b'\n');
        }
        text.extend_from_slice(b".fi\n");
    }
    fs::write(directory.join(page.get_filename()), text)
}

/// Folds a line of the notes, which roff does not fill. The line keeps its indentation.
fn fit_to_page(line: &str) -> String {
    let (indent, words) = line.split_at(line.len() - line.trim_start().len());
    format!("{indent}{}\n", folded(words, indent.len()))
}

/// A line as roff prints it: a backslash is one, a dash can be copied, and nothing is a request.
fn escaped(line: &str) -> String {
    let line = line.replace('\\', "\\e").replace('-', "\\-");
    if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_that_the_short_help_hides_is_described() {
        let option = clap::Arg::new("rare").long("rare").help("Seldom").hide_short_help(true);
        let mut page = Vec::new();
        Man::new(with_all_options(Command::new("a").arg(option))).render(&mut page).unwrap();
        assert!(String::from_utf8(page).unwrap().contains("Seldom"));
    }

    #[test]
    fn a_line_of_notes_is_no_request_and_keeps_its_backslashes() {
        assert_eq!(escaped("'a\\x00' --b"), "\\&'a\\ex00' \\-\\-b");
        assert_eq!(escaped(".SH"), "\\&.SH");
    }
}
