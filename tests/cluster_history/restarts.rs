//! Nodes that are stopped in order and started again: their clients never see an unknown outcome.
//! The longest pause is printed.

use crate::load::run_on;
use testkit::cluster::{Cluster, Node};

/// Prints the longest request of each hand-over, and of the times in between.
/// Guarantee: N2
#[test]
fn a_rolling_restart_is_hidden_from_every_request() {
    let (mut pauses, mut calm) = (Vec::new(), Vec::new());
    let mut cluster = Cluster::prepared(3);
    // Nobody leads but who is handed the lead.
    cluster.be_patient();
    let notes = run_on("rolling restart", &mut cluster, |cluster, load| {
        for round in 0..6 {
            // Every node once, and whoever leads in between.
            let node = if round % 2 == 0 { cluster.leader() } else { round / 2 + 1 };
            let leads = node == cluster.leader();
            load.take_slowest();
            load.goes_on();
            calm.push(load.take_slowest());
            let old_term = term(cluster.node(node));
            cluster.terminate(node);
            // Without a hand-over, the next term would begin only after an election timeout.
            let is_handed_over = cluster.running().any(|other| term(other) > old_term);
            assert!(is_handed_over || !leads, "node {node} ended before the next term began");
            load.goes_on();
            if leads {
                pauses.push(load.take_slowest());
            }
            cluster.spawn(node);
            cluster.wait_ready(&[node]);
            load.goes_on();
        }
    });
    assert_eq!(notes.unhidden, Vec::<String>::new());
    assert_eq!(notes.unknown, [].into(), "writes whose outcome their clients do not know");
    assert_eq!(notes.refused, [].into(), "writes that were not tried again");
    println!("the longest request of each hand-over: {pauses:?}, and in between: {calm:?}");
}

fn term(node: &Node) -> u64 {
    node.field("term").parse().expect("a running node has a term")
}
