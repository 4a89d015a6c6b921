//! Requests while the survivors replace a leader whose process has died.

use super::*;

/// Kills the leader, and reports this to the others.
fn kill(cluster: &mut Cluster, leader: u64) {
    let dead = cluster.replica(leader);
    let now = cluster.now();
    cluster.crash(leader, CrashKind::Process);
    for node in cluster.others(leader) {
        cluster.driver(node).event(Event::PeerUnreachable(dead));
        cluster.driver(node).node.peer_died(now, dead);
    }
}

/// Each survivor has forwarded a write and a read to the dead leader, and gets another write.
/// Guarantee: N11, W15
#[test]
fn requests_resume_within_a_heartbeat() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| ());
    cluster.put(leader, "a", "old");
    cluster.pass(300);
    let survivors = cluster.others(leader);
    cluster.pause(leader, true);
    let mut requests = Vec::new();
    for node in &survivors {
        requests.push((*node, cluster.send_put(*node, &format!("sent{node}"), "v")));
        requests.push((*node, cluster.send_get(*node, "a")));
    }
    cluster.settle();
    kill(&mut cluster, leader);
    for node in &survivors {
        requests.push((*node, cluster.send_put(*node, &format!("waits{node}"), "v")));
    }

    let heartbeat_ms = cluster.node(survivors[0]).config().raft.heartbeat_ns / 1_000_000;
    cluster.pass(heartbeat_ms / 2);
    for (node, origin) in requests {
        let reply = cluster.reply(node, origin);
        let is_served = matches!(reply, Some(Response::Written { .. } | Response::Value { .. }));
        assert!(is_served, "{origin:?} at node {node}: {reply:?}");
    }
}
