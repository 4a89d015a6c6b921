//! Conditions in a cluster: all replicas judge alike, whatever they have read ahead.

use super::*;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;

/// Sets `key` to `value` if `expect` holds for it.
fn send_conditional(
    cluster: &mut Cluster,
    node: u64,
    (key, expect): (&str, Expect),
    value: &str,
) -> Origin {
    let mut batch = WriteBatch::new();
    batch.require(key.as_bytes(), expect).unwrap();
    batch.put(key.as_bytes(), value.as_bytes()).unwrap();
    cluster.send(node, write_request(&batch))
}

/// A leader that was cut off has read keys ahead for entries that another leader's entries replace.
/// Guarantee: W4
#[test]
fn read_ahead_for_entries_that_are_truncated_changes_no_verdict() {
    let (mut cluster, old) = Cluster::with_leader(3, |_| {});
    cluster.put(old, "a", "1");
    cluster.pass(500);
    for node in 1..=3 {
        cluster.driver(node).node.machine_mut().freeze();
    }
    cluster.settle();
    let lookups = |cluster: &Cluster| cluster.node(old).stats(Nanos(0)).conditions.lookups;
    let before = lookups(&cluster);
    cluster.cut_off(old);
    for value in ["2", "3"] {
        send_conditional(&mut cluster, old, ("a", Expect::Exists), value);
    }
    cluster.settle();
    assert_eq!(lookups(&cluster), before + 1, "the key is on the disk, and was read ahead");
    let new = cluster.elect_without(old);
    let delete = cluster.send_delete(new, "a");
    assert!(matches!(cluster.answer(new, delete), Response::Written { .. }));
    cluster.heal();
    cluster.run_until(5_000, |c| c.node(old).applied() == c.node(new).applied());
    let create = send_conditional(&mut cluster, new, ("a", Expect::Absent), "4");
    assert!(matches!(cluster.answer(new, create), Response::Written { .. }));
    cluster.pass(500);

    cluster.same_state();
}
