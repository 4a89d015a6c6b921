//! The rules for the help of every program.

use std::process::Stdio;

const TAGLINE: &str = "A Raft-replicated key-value database that shows its work";
const SCREEN_LINES: usize = 40;
const SCREEN_COLUMNS: usize = 80;
/// At this width, no line is wrapped.
const WIDE: usize = 10_000;
const REPOSITORY_FOLDERS: [&str; 8] =
    ["docs/", "examples/", "loadgen/", "proto-spec", "scripts/", "src/", "tests/", "tools/"];

/// Checks the help of a program and of all its subcommands:
///
/// - `-h` fits on one screen.
/// - No help is wider than the terminal, and no example or table needs wrapping in 80 columns.
/// - No help cites a file of the repository, because an installation has none.
pub fn check(program: &str) {
    for flag in ["-h", "--help"] {
        assert_eq!(help(program, &[], flag, WIDE).lines().next(), Some(TAGLINE), "{program}");
    }

    let mut faults = Vec::new();
    let mut commands = vec![Vec::new()];
    while let Some(command) = commands.pop() {
        for flag in ["-h", "--help"] {
            let unwrapped = help(program, &command, flag, WIDE);
            let found = faults_of(&help(program, &command, flag, SCREEN_COLUMNS), &unwrapped, flag);
            faults.extend(found.iter().map(|it| format!("{} {flag}: {it}", command.join(" "))));
            if flag == "--help" {
                let inner = subcommands(&unwrapped).map(|name| [&command[..], &[name]].concat());
                commands.extend(inner);
            }
        }
    }
    assert!(faults.is_empty(), "{program}:\n{}", faults.join("\n"));
}

fn help(program: &str, command: &[String], flag: &str, columns: usize) -> String {
    // `COLUMNS` counts only if none of the three streams is a terminal.
    let mut child = crate::program(program);
    child.args(command).arg(flag).stdin(Stdio::null());
    child.env("COLUMNS", columns.to_string()).env("NO_COLOR", "1");
    let output = child.output().expect("it runs");
    assert!(output.status.success(), "{program} {command:?} {flag}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn faults_of(on_screen: &str, unwrapped: &str, flag: &str) -> Vec<String> {
    let mut faults = Vec::new();
    let lines = on_screen.lines().count();
    if flag == "-h" && lines > SCREEN_LINES {
        faults.push(format!("{lines} lines"));
    }
    for line in on_screen.lines().chain(preformatted(unwrapped)) {
        if line.chars().count() > SCREEN_COLUMNS {
            faults.push(format!("too wide: {line}"));
        }
    }
    for word in unwrapped.split(|c: char| c.is_whitespace() || "`(),;".contains(c)) {
        let is_source = [".md", ".rs"].iter().any(|end| word.trim_end_matches('.').ends_with(end));
        if is_source || REPOSITORY_FOLDERS.iter().any(|folder| word.starts_with(folder)) {
            faults.push(format!("cites {word}"));
        }
    }
    faults
}

/// The examples and tables. These are the indented lines, except those that clap lays out and the
/// descriptions of JSON.
fn preformatted(help: &str) -> impl Iterator<Item = &str> {
    let is_prose = |paragraph: &&str| {
        let is_argument = |line: &str| line.trim_start().starts_with(['-', '<', '[']);
        paragraph.starts_with(' ')
            || ["Commands:", "JSON", "Ignored"].iter().any(|title| paragraph.starts_with(title))
            || paragraph.lines().take(2).any(is_argument)
    };
    let paragraphs = help.split("\n\n").filter(move |paragraph| !is_prose(paragraph));
    paragraphs.flat_map(str::lines).filter(|line| line.starts_with(' '))
}

/// The names in the lists between the usage and the options.
fn subcommands(help: &str) -> impl Iterator<Item = String> {
    let (_, lists) = help.split_once("\nUsage:").expect("a usage");
    let lists = lists.split_once("\nOptions:").map_or("", |(lists, _)| lists);
    let rows = lists.lines().filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
    let names = rows.map(|(name, _)| name.to_owned());
    names.filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase()) && name != "help")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broken_rule_is_a_fault() {
        let wide = format!("  beachd {}", "x".repeat(72));
        assert_eq!(faults_of(&"a\n".repeat(41), "", "-h"), ["41 lines"]);
        assert_eq!(faults_of(&wide, "", "--help"), [format!("too wide: {wide}")]);
        assert_eq!(faults_of("", &format!("Examples:\n{wide}"), "--help").len(), 1);
        assert_eq!(faults_of("", "See (docs/a).", "--help"), ["cites docs/a"]);
    }

    #[test]
    fn subcommands_are_found_under_any_heading() {
        let help = "A\n\nUsage: a\n\nKeys:\n  put  Store\n  help  Help\n\nOptions:\n  x  y";
        assert_eq!(Vec::from_iter(subcommands(help)), ["put"]);
    }
}
