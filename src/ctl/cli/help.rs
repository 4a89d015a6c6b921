//! The layout of the help: an overview of all commands, and a [`Page`] for each command.
//!
//! `-h` fits on one screen. `--help` adds the rare options, examples, JSON documents, and exit
//! codes.

use crate::text::exit;
use beachdb_base::units::NOTATION;
use beachdb_terminal::TAGLINE;
use beachdb_terminal::text::folded;
use clap::builder::StyledStr;
use clap::builder::styling::Styles;
use clap::{Arg, Subcommand};

/// The commands by task.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Keys", &["put", "get", "mget", "del", "delete-range", "scan", "keys", "batch", "txn"]),
    ("Data", &["watch", "history", "load", "export", "import", "table"]),
    ("Coordination", &["lease", "lock", "elect"]),
    ("Cluster", &["status", "init", "member", "transfer-leader", "region"]),
    (
        "Diagnosis",
        &["doctor", "top", "ping", "stats", "usage", "clients", "slowlog", "monitor", "trace"],
    ),
    ("Maintenance", &["backup", "compact", "checkpoint", "verify"]),
    ("Security", &["cert", "user", "auth"]),
    ("Tools", &["frame", "completions"]),
];

/// What follows the options in `beachctl -h`.
pub(super) const SHORT_NOTES: &str = "\
Examples:
  beachctl put beach 'fine sand'
  beachctl get beach
  beachctl scan --prefix user/ --limit 10
  beachctl --endpoints 10.0.0.1:7400,10.0.0.2:7400 status

Run beachctl COMMAND --help for a command's examples and JSON output.";

const PROMPT: &str = "\
    Without a command, beachctl opens a prompt. If stdin is not a terminal, it runs the commands \
    from stdin until one fails. The prompt and these scripts decode \\xNN \\n \\r \\t \\\\ \\\" \
    unless --raw is given. Lines without values are saved in ~/.local/state/beachctl/history.";

pub(super) const JSON_LOADED: &str =
    r#"{"lines","batches","first_seq","last_seq","seconds","acknowledged_through","resume_from"}"#;

pub(super) const JSON_WRITTEN: &str = r#"{"index","first_seq","last_seq","ops"}"#;

/// What `--help` of one command shows after its options. clap wraps each line to the terminal.
#[derive(Default)]
pub(super) struct Page {
    notes: String,
    examples: String,
    json: String,
    exit_1: &'static str,
}

impl Page {
    /// Adds a paragraph. Its indented lines, like the examples, must fit in 80 columns.
    pub fn note(mut self, paragraph: &str) -> Self {
        self.notes += &format!("{paragraph}\n\n");
        self
    }

    pub fn example(mut self, line: &str) -> Self {
        self.examples += &format!("  {line}\n");
        self
    }

    /// Adds a document that `--json` prints, or a sentence about it.
    pub fn json(mut self, line: &str) -> Self {
        // A line can only be wrapped at a space.
        self.json += &format!("  {}\n", line.replace(",\"", ", \""));
        self
    }

    /// Sets what exit code 1 means for this command, besides its meaning for all commands.
    pub fn exit_1(self, meaning: &'static str) -> Self {
        Self { exit_1: meaning, ..self }
    }
}

impl From<Page> for StyledStr {
    fn from(Page { notes, examples, json, exit_1 }: Page) -> Self {
        let codes = fold_exit_codes(&exit::codes(exit_1));
        format!("{notes}Examples:\n{examples}\nJSON (--json):\n{json}\n{codes}").into()
    }
}

/// Continues each long meaning below its beginning, and not below its code.
fn fold_exit_codes(table: &str) -> String {
    let rows = table.lines().map(|row| row.split_at("  0  ".len()));
    rows.map(|(code, meaning)| format!("{code}{}\n", folded(meaning, code.len()))).collect()
}

/// Leaves most global options to `--help`, because the help of every command repeats them.
pub(super) fn hide_rare_option(option: Arg) -> Arg {
    let is_common = matches!(option.get_id().as_str(), "endpoints" | "json");
    option.hide_short_help(!is_common)
}

fn heading(name: &str) -> String {
    format!("{0}{name}:{0:#}", Styles::styled().get_header())
}

/// The commands in `beachctl -h`.
pub(super) fn command_names() -> String {
    let rows = GROUPS.map(|(group, names)| format!("  {group:<13}{}", names.join(" ")));
    format!("{}\n{}", heading("Commands"), rows.join("\n"))
}

/// The commands in `beachctl --help`, because clap has no groups for subcommands.
pub(super) fn command_list<C: Subcommand>() -> String {
    let commands = C::augment_subcommands(clap::Command::new("beachctl"));
    let literal = *Styles::styled().get_literal();
    let mut text = String::new();
    for (group, names) in GROUPS {
        text += &format!("\n{}\n", heading(group));
        for command in names.iter().filter_map(|name| commands.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            let aliases: Vec<&str> = command.get_visible_aliases().collect();
            let aliases = match aliases.as_slice() {
                [] => String::new(),
                [alias] => format!(" [alias: {alias}]"),
                aliases => format!(" [aliases: {}]", aliases.join(", ")),
            };
            text += &format!("  {literal}{name:<15}{literal:#}  {about}{aliases}\n");
        }
    }
    text.trim().to_owned()
}

/// The help template of `beachctl`, whose commands are its `before_help`.
pub(super) fn overview_template() -> String {
    let usage = "{about}\n\n{usage-heading} {usage}\n\n{before-help}";
    format!("{TAGLINE}\n\n{usage}{}\n{{options}}{{after-help}}", heading("Options"))
}

/// The help template of the prompt.
pub(crate) fn template<C: Subcommand>() -> String {
    format!("{{about}}\n\n{}\n\n{}\n{{options}}", command_list::<C>(), heading("Options"))
}

/// What follows the options in `beachctl --help`.
pub(super) fn notes() -> String {
    format!("{SHORT_NOTES}\n\n{PROMPT}\n\n{NOTATION}\n\n{}", fold_exit_codes(exit::TABLE))
}

#[cfg(test)]
mod reference;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::cli::args::Args;
    use clap::CommandFactory;

    /// The name and the examples of each command that can be run, such as `member add`. `history`
    /// and `clients` are commands, too.
    pub(crate) fn examples(parent: &str, command: &clap::Command) -> Vec<(String, Vec<String>)> {
        let mut all = Vec::new();
        for inner in command.get_subcommands() {
            let name = format!("{parent}{}", inner.get_name());
            all.extend(examples(&format!("{name} "), inner));

            let has_page = inner.get_after_long_help().is_some();
            assert_eq!(has_page, !inner.is_subcommand_required_set(), "the page of {name}");
            if let Some(page) = inner.get_after_long_help().map(ToString::to_string) {
                let lines = page.lines().skip_while(|line| *line != "Examples:").skip(1);
                let lines = lines.map_while(|line| line.strip_prefix("  "));
                all.push((name, lines.map(str::to_owned).collect()));
            }
        }
        all
    }

    #[test]
    fn every_command_has_one_group() {
        let args = Args::command();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        let mut known: Vec<&str> = args.get_subcommands().map(clap::Command::get_name).collect();
        grouped.sort_unstable();
        known.sort_unstable();
        assert_eq!(grouped, known);
    }

    #[test]
    fn every_command_has_a_page_with_its_own_examples() {
        for (name, examples) in examples("", &Args::command()) {
            assert!(!examples.is_empty(), "{name}");
            for example in examples {
                assert!(format!("{example} ").contains(&format!(" {name} ")), "{name}: {example}");
            }
        }
    }
}
