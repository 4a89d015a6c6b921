//! Replaces the flags of plain `beachd` in a message by what `beachd etcd` takes instead.
//!
//! The node writes its messages without knowing how it was started, so this happens at the edge.

use crate::config::settings::ALL;
use beachdb_etcd::flags::table;

/// After one of these, the flags up to the end of the clause belong to another command.
const COMMANDS: [&str; 7] = [
    "beachctl ",
    "etcdctl ",
    "etcdutl ",
    "beachd recover ",
    "beachd rejoin ",
    "beachd restore ",
    "beachd verify ",
];

pub fn with_etcd_flags(message: &str) -> String {
    let mut result = String::new();
    let mut rest = message;
    while let Some(at) = rest.find("--") {
        let (before, from_flag) = rest.split_at(at);
        let len = from_flag.find(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let (flag, after) = from_flag.split_at(len.unwrap_or(from_flag.len()));
        result += before;

        let begins_word = result.is_empty() || result.ends_with([' ', '(', '`', '"']);
        match replacement(flag) {
            Some(text) if begins_word && !is_in_command(&result) => result += &text,
            _ => result += flag,
        }
        rest = after;
    }
    result + rest
}

fn is_in_command(before: &str) -> bool {
    let ends = [". ", ", ", "; ", ")", "`", "\n"].map(|end| before.rfind(end).unwrap_or(0));
    let clause = &before[ends.into_iter().fold(0, usize::max)..];
    COMMANDS.iter().any(|command| clause.contains(command))
}

fn replacement(flag: &str) -> Option<String> {
    let name = match flag {
        "--join" => "initial-cluster-state existing",
        "--node-name" => "name",
        "--node-id" => "initial-advertise-peer-urls",
        "--listen-urls" => "listen-client-urls",
        "--http-urls" => "listen-metrics-urls",
        // The data directory determines the name.
        "--cluster-id" => return Some("the cluster's name".into()),
        "--config" => return Some("BEACHD_CONFIG".into()),
        _ if let Some(name) = table::flag_for(flag) => name,
        _ => return Some(ALL.iter().find(|setting| setting.name == &flag[2..])?.variable.into()),
    };
    Some(format!("--{name}"))
}
