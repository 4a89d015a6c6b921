//! The layout of `--help`: an overview of all commands, and a [`Page`] for each command.
//!
//! `beachctl --help` lists the commands by task and fits on two screens. Examples, JSON documents,
//! and exit codes are on the page of each command: `beachctl get --help`.

use crate::text::exit;
use beachdb_base::units::NOTATION;
use beachdb_terminal::text::folded;
use clap::Subcommand;
use clap::builder::StyledStr;
use clap::builder::styling::Styles;

/// The commands by task, in the order of `beachctl --help`.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Data",
        &[
            "put",
            "get",
            "mget",
            "del",
            "delete-range",
            "scan",
            "keys",
            "batch",
            "txn",
            "watch",
            "history",
            "load",
            "export",
            "import",
            "table",
        ],
    ),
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

const OVERVIEW: &str = "\
Examples:
  beachctl put beach 'fine sand'
  beachctl get beach
  beachctl scan --prefix user/ --limit 10
  beachctl --endpoints 10.0.0.1:7400,10.0.0.2:7400 status
  beachctl doctor

Run beachctl COMMAND --help for examples, JSON output, and exit codes of a command.
Without a command, beachctl opens a prompt. If stdin is not a terminal, it runs the commands from stdin until one fails.
At the prompt, Ctrl-C ends the running command. Lines without values are saved in ~/.local/state/beachctl/history.

Values are stored as typed, and --escapes decodes \\xNN \\n \\r \\t \\\\ \\\". The prompt and scripts decode them unless --raw is given.";

pub(super) const CONDITIONS: &str = "\
    If a condition (--if-absent, --if-exists, --if-seq) does not hold, nothing is written, and \
    the exit code is 1.";

pub(super) const JSON_WRITTEN: &str = r#"{"index","first_seq","last_seq","ops"}"#;

const JSON_FAILURE: [&str; 2] = [
    r#"On failure: {"error":{"code","effect","message","retry_after_ms"?,"reason"?}}"#,
    "The effect is none, not_applied, applied, or unknown. For BUSY, the reason is a word such as \
     queue.",
];

/// What `--help` of one command shows after its options.
#[derive(Default)]
pub(super) struct Page {
    notes: String,
    examples: String,
    json: String,
    exit_1: &'static str,
}

impl Page {
    /// Adds a paragraph. A line that begins with a space belongs to a list, and is not folded.
    pub fn note(mut self, paragraph: &str) -> Self {
        for line in paragraph.lines() {
            self.notes += &if line.starts_with(' ') { line.to_owned() } else { folded(line, 0) };
            self.notes += "\n";
        }
        self.notes += "\n";
        self
    }

    pub fn example(mut self, line: &str) -> Self {
        self.examples += &format!("  {line}\n");
        self
    }

    /// Adds a document that `--json` prints, or a sentence about it.
    pub fn json(mut self, line: &str) -> Self {
        self.json += &format!("  {}\n", folded(line, 2));
        self
    }

    /// Sets what exit code 1 means for this command, besides its meaning for all commands.
    pub fn exit_1(self, meaning: &'static str) -> Self {
        Self { exit_1: meaning, ..self }
    }
}

impl From<Page> for StyledStr {
    fn from(page: Page) -> Self {
        let Page { notes, examples, json, exit_1 } =
            JSON_FAILURE.into_iter().fold(page, Page::json);
        let codes = exit::codes(exit_1);
        format!("{notes}Examples:\n{examples}\nJSON (--json):\n{json}\n{codes}").into()
    }
}

/// The help template of `beachctl` and of its prompt: clap has no groups for subcommands.
#[must_use]
pub(crate) fn template<C: Subcommand>() -> String {
    let commands = C::augment_subcommands(clap::Command::new("beachctl"));
    let styles = Styles::styled();
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    let heading = |name| format!("\n{0}{name}:{0:#}\n", styles.get_header());
    for (group, names) in GROUPS {
        text += &heading(group);
        for command in names.iter().filter_map(|name| commands.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            let aliases: Vec<&str> = command.get_visible_aliases().collect();
            let aliases = match aliases.as_slice() {
                [] => String::new(),
                [alias] => format!(" [alias: {alias}]"),
                aliases => format!(" [aliases: {}]", aliases.join(", ")),
            };
            text += &format!("  {0}{name:<15}{0:#}  {about}{aliases}\n", styles.get_literal());
        }
    }
    text + &heading("Options") + "{options}{after-help}\n"
}

/// What follows the options in `beachctl --help`.
#[must_use]
pub fn overview() -> String {
    format!("{OVERVIEW}\n{NOTATION}\n\n{}", exit::TABLE)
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

            let has_page = inner.get_after_help().is_some();
            assert_eq!(has_page, !inner.is_subcommand_required_set(), "the page of {name}");
            if let Some(page) = inner.get_after_help().map(ToString::to_string) {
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
    fn overview_fits_on_two_screens() {
        // The values of the user's variables may have any length.
        let mut command = Args::command().mut_args(|argument| argument.hide_env_values(true));
        let help = command.render_help().to_string();
        assert!(help.lines().count() <= 100, "{help}");
        let long: Vec<&str> = help.lines().filter(|line| line.chars().count() > 140).collect();
        assert!(long.is_empty(), "{long:#?}");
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
