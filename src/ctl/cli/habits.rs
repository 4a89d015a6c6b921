//! Advice for command words that users know from other databases.
//!
//! These words are not aliases, because their arguments and outputs differ from ours. They stay
//! usage errors, with a tip that names the right command.

use clap::error::{ContextKind, ContextValue};

/// The words, and their tip.
const HABITS: &[(&[&str], &str)] = &[
    (
        &["snapshot", "save", "bgsave"],
        "to save all data in one file, run beachctl backup FILE; beachd restore --from FILE reads it",
    ),
    (
        &["restore"],
        "to restore a backup, run beachd restore --from FILE; to load exported keys, run beachctl import",
    ),
    (
        &["dump"],
        "to print keys and values, run beachctl export; to save all data, run beachctl backup FILE",
    ),
    (
        &["info", "endpoint"],
        "run beachctl status for the nodes, or beachctl stats for their storage",
    ),
    (&["health", "check", "alarm"], "to find problems and alarms, run beachctl doctor"),
    (&["list", "range"], "run beachctl keys for the keys, or beachctl scan for keys and values"),
    (&["defrag", "vacuum"], "to reclaim disk space, run beachctl compact"),
    (&["compaction"], "to discard old versions, run beachctl history trim"),
    (&["members", "nodes", "cluster"], "to list the members, run beachctl member list"),
    (&["move-leader", "failover"], "to change the leader, run beachctl transfer-leader"),
    (&["expire", "setex", "ttl"], "for a key that expires, run beachctl put KEY VALUE --ttl 30s"),
    (&["subscribe"], "to follow changes, run beachctl watch"),
    (&["completion"], "to print completions for a shell, run beachctl completions SHELL"),
    (&["version"], "run beachctl --version for this program, or beachctl stats for the nodes"),
];

/// If `error` is about a habitual word, its tip replaces the list of similar spellings.
pub fn advise(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = tip_for(&error) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn tip_for(error: &clap::Error) -> Option<&'static str> {
    let word = error.get(ContextKind::InvalidSubcommand)?.to_string().to_lowercase();
    // Within a command, as in `beachctl user info`, the word has another meaning.
    let usage = error.get(ContextKind::Usage)?.to_string();
    let is_nested = usage.split(' ').nth(2).is_some_and(|next| !next.starts_with(['[', '<']));
    let habit = HABITS.iter().find(|(words, _)| words.contains(&&*word));
    habit.filter(|_| !is_nested).map(|(_, tip)| *tip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::Args;
    use crate::shell::repl;
    use clap::{CommandFactory, Parser};

    fn refusal(line: &str) -> String {
        advise(Args::try_parse_from(line.split(' ')).unwrap_err()).to_string()
    }

    #[test]
    fn each_word_gets_its_tip() {
        let mut prompt = repl::line_parser();
        for (words, tip) in HABITS {
            for word in *words {
                assert!(refusal(&format!("beachctl --json {word} x")).contains(tip), "{word}");
                let at_prompt = repl::parse(&mut prompt, word.to_uppercase().as_bytes());
                assert!(at_prompt.is_err_and(|error| error.contains(tip)), "{word}");
            }
        }
    }

    #[test]
    fn tips_name_commands() {
        let all = Args::command();
        for named in HABITS.iter().flat_map(|(_, tip)| tip.split("beachctl ").skip(1)) {
            let mut words = named.split([' ', ';']);
            let Some(first) = words.next().filter(|_| !named.starts_with("--")) else { continue };
            let command = all.find_subcommand(first).expect(named);
            if let Some(inner) = words.next().filter(|_| command.has_subcommands()) {
                assert!(command.find_subcommand(inner).is_some(), "{named}");
            }
        }
    }

    #[test]
    fn nested_word_gets_no_tip() {
        assert!(!refusal("beachctl user info").contains("beachctl status"));
    }
}
