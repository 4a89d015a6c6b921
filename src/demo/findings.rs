//! The findings of the demo's page. The doctor can only guess why a node is silent, and its
//! remedies need flags and commands. The demo knows the reason, and its remedies are buttons.

use crate::state::{NODES, Process, State};
use serde_json::{Value, json};

/// The doctor's rules that every demo breaks, because it is a new cluster on one machine.
const EXPECTED_RULES: [&str; 2] = ["new_cluster", "one_machine"];
/// The doctor's rules about the consequences of a kill, a pause, or an isolation.
const FAULT_RULES: [&str; 5] = ["down", "hidden", "cut_link", "not_ready", "no_leader"];

/// The faults that the buttons have caused, and then the rest of the doctor's findings.
pub fn compose(state: &State, of_doctor: &[Value]) -> Vec<Value> {
    let is_disturbed = |node| !state.is_running(node) || state.is_isolated(node);
    let disturbed = Vec::from_iter(NODES.filter(|node| is_disturbed(*node)));
    let has_majority = disturbed.len() <= 1;
    let consequence =
        if has_majority { "one more failure will stop writes" } else { "writes have stopped" };
    let mut findings =
        Vec::from_iter(disturbed.iter().map(|node| fault(state, *node, consequence)));

    for finding in of_doctor {
        let rule = finding["rule"].as_str().unwrap_or_default();
        let is_about_fault = |node: &u64| finding["nodes"] == json!([node]);
        let is_explained =
            FAULT_RULES.contains(&rule) && (!has_majority || disturbed.iter().any(is_about_fault));
        if is_explained || EXPECTED_RULES.contains(&rule) {
            continue;
        }

        let mut finding = finding.clone();
        finding["todo"] = remedy(rule).into();
        findings.push(finding);
    }
    findings
}

fn fault(state: &State, node: u64, consequence: &str) -> Value {
    let (what, seen, todo) = match state.process(node) {
        Process::Killed => (
            "is down",
            "its process has ended, but its files remain",
            "press Restart. The node recovers from its files, and catches up",
        ),
        Process::Paused => (
            "is paused",
            "its connections stay open, but it does not reply",
            "press Resume. The node then catches up",
        ),
        Process::Running => (
            "is cut off from the other nodes",
            "clients still reach it, but it cannot commit a write without a majority",
            "press Reconnect, and watch its log",
        ),
    };
    let what = format!("node {node} {what}; {consequence}");
    json!({"level": "now", "what": what, "seen": seen, "todo": todo})
}

fn remedy(rule: &str) -> &'static str {
    match rule {
        _ if FAULT_RULES.contains(&rule) || rule.starts_with("snapshot") => {
            "wait a few seconds. Connected nodes elect a leader and catch up by themselves"
        }
        "unstable" | "stood_still" => {
            "nothing, if the buttons have caused this. The finding ends after 15 minutes"
        }
        "busy" | "lag" | "stalls" | "debt" | "cache" | "throttled" | "slow_disk" | "disk_stall"
        | "slow_link" | "lossy_link" | "distant" => {
            "choose a lighter load, or stop other programs on this machine"
        }
        "low_disk" | "read_only" | "history_cut" => {
            "free some disk space, or start the demo again with TMPDIR on a larger disk"
        }
        _ => "no button repairs this. To begin with new nodes, stop the demo and start it again",
    }
}
