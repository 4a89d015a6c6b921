//! Rewords advice for nodes with etcd's flags. Such a node refuses the flags of plain `beachd`.

use super::JOIN;
use super::directories::INSTEAD_OF_THE_LIST;
use crate::Finding;
use crate::survey::Survey;

/// Each phrase of a rule with its replacement. A setting without a flag of etcd has a variable.
const PHRASES: [(&str, &str); 13] = [
    (JOIN, "with --initial-cluster-state existing"),
    (INSTEAD_OF_THE_LIST, "In both cases, keep --initial-cluster"),
    (", and without --join", ""),
    ("--join", "--initial-cluster-state existing"),
    ("--listen,", "--listen-client-urls,"),
    ("--peer-listen", "--listen-peer-urls"),
    ("--advertise-peer", "--initial-advertise-peer-urls"),
    (" --advertise", " --advertise-client-urls"),
    ("of --tls-cert and --tls-key", "of --cert-file and --key-file"),
    ("--peer-tls-cert and --peer-tls-key", "--peer-cert-file and --peer-key-file"),
    ("--tls-client-ca", "--trusted-ca-file"),
    ("--snapshot-rate", "BEACHD_SNAPSHOT_RATE"),
    ("--cache", "BEACHD_CACHE"),
];

/// Rewords a finding if its nodes have etcd's flags. If none of them replies, it uses the flags of
/// any node that does.
pub(super) fn reword(survey: &Survey, finding: &mut Finding) {
    let own = survey.answers().find(|(node, _)| finding.nodes.contains(node));
    let answer = own.or_else(|| survey.answers().next());
    if answer.is_some_and(|(_, answer)| answer.status.etcd_flags) {
        for text in [&mut finding.what, &mut finding.seen, &mut finding.todo] {
            *text = with_etcd_flags(text);
        }
    }
}

fn with_etcd_flags(text: &str) -> String {
    PHRASES.iter().fold(text.to_owned(), |text, (ours, etcds)| text.replace(ours, etcds))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both kinds of nodes take these flags, or they belong to another program.
    const SHARED: &str = "data-dir election-timeout initial-cluster endpoints json stale region \
        help user token-file cluster read write of-user prefix bump-revision";

    #[test]
    fn every_flag_of_a_rule_is_reworded() {
        let sources = [
            include_str!("../rules.rs"),
            include_str!("clients.rs"),
            include_str!("directories.rs"),
            include_str!("network.rs"),
            include_str!("pauses.rs"),
            include_str!("slow_disks.rs"),
            include_str!("splits.rs"),
            include_str!("states.rs"),
            include_str!("syncs.rs"),
        ];
        let code = sources.concat().replace("of {files}", "").replace("\"--tls-", "of --tls-");
        let code = code.replace("beachctl --tls-cert and --tls-key", "");
        let is_known = |flag: &str| {
            let is_etcds = |(_, etcds): &(_, &str)| {
                etcds.split([' ', ',']).any(|word| word.strip_prefix("--") == Some(flag))
            };
            PHRASES.iter().any(is_etcds) || SHARED.split_whitespace().any(|name| name == flag)
        };

        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            for rest in with_etcd_flags(line).split("--").skip(1) {
                let flag =
                    rest.split(|c: char| !c.is_ascii_lowercase() && c != '-').next().unwrap();
                assert!(is_known(flag), "--{flag} in {line}");
            }
        }
    }
}
