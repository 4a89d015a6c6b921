//! Each row of the table is one path through the states.

use super::*;
use beachdb_base::ClusterUid;

const ME: ReplicaId = ReplicaId { node: NodeId(1), incarnation: 11 };
const OTHER: ReplicaId = ReplicaId { node: NodeId(2), incarnation: 22 };

#[derive(Clone, Copy, Debug)]
enum Input {
    Resume(Origin),
    /// The newest membership has these voters.
    Log(&'static [ReplicaId]),
    CaughtUp,
    Sick(bool),
    Claimed(u64),
    Answered(Option<NodeId>),
    Recorded,
    /// A membership with this replica was applied.
    Applied,
    Notice,
}

fn listing(nodes: u64) -> Bootstrap {
    Bootstrap::Initial((1..=nodes).map(|node| (NodeId(node), format!("n{node}:1"))).collect())
}

fn run(bootstrap: &Bootstrap, inputs: &[Input]) -> Lifecycle {
    let mut lifecycle = Lifecycle::new(bootstrap, false, true);
    let mut newest = Membership::new();
    let mut has_caught_up = false;
    for input in inputs {
        match *input {
            Input::Resume(origin) => lifecycle.resume(Some(origin), None, LogIndex::ZERO),
            Input::Log(voters) => newest = Membership::of_voters(voters.iter().copied()),
            Input::CaughtUp => has_caught_up = true,
            Input::Sick(is_sick) => {
                let verdict = Unhealthy { cause: Cause::Disk, serving: None };
                lifecycle.set_unhealthy(is_sick.then_some(verdict));
            }
            Input::Claimed(member) => {
                let claim = Claim { member: NodeId(member), by: ClusterUid(7) };
                lifecycle.claimed(Nanos::ZERO, claim, false, ME, &newest);
            }
            Input::Answered(rival) => lifecycle.end_inquiry(rival),
            Input::Recorded => lifecycle.recorded(),
            Input::Applied => {
                let mut rows = Replicated::default();
                rows.bootstrap((LogIndex(9), newest.clone()));
                lifecycle.follow_rows(ME, &rows, &newest);
            }
            Input::Notice => lifecycle.removed(Removal { at: LogIndex(5), members: None }),
        }
        if lifecycle.follows_log() {
            lifecycle.follow_log(ME, &newest, has_caught_up);
        }
    }
    lifecycle
}

#[test]
fn transitions_follow_the_table() {
    use Input::*;
    use NodeState::*;
    let (alone, together) = (Log(&[ME]), Log(&[ME, OTHER]));
    let (empty, inquiring) = (Resume(Origin::Empty), Resume(Origin::Inquiring));
    let rows: &[(u64, &[Input], NodeState)] = &[
        (1, &[empty], Blank),
        (1, &[empty, Claimed(1)], Joining),
        (1, &[empty, alone], Replaying),
        (1, &[empty, alone, CaughtUp], Serving),
        (1, &[empty, alone, CaughtUp, Claimed(1)], Conflict),
        (1, &[empty, alone, CaughtUp, Claimed(1), Applied, Notice], Conflict),
        (1, &[empty, alone, CaughtUp, Claimed(2)], Serving),
        (1, &[empty, together, CaughtUp, Claimed(1)], Serving),
        (1, &[alone, CaughtUp, Claimed(1)], Serving),
        (2, &[Claimed(1)], Forming),
        (2, &[Log(&[OTHER])], Joining),
        (2, &[together, Log(&[OTHER])], Joining),
        (2, &[together, Sick(true)], Replaying),
        (2, &[together, Sick(true), CaughtUp], Unhealthy),
        (2, &[together, CaughtUp, Sick(true)], Unhealthy),
        (2, &[together, CaughtUp, Sick(true), Sick(false)], Serving),
        (2, &[together, CaughtUp, Notice, Sick(true), Sick(false)], Removed),
        (2, &[together, CaughtUp, Notice, Applied], Serving),
        (1, &[inquiring, alone, CaughtUp, Recorded, Applied], Restored),
        (1, &[inquiring, alone, CaughtUp, Answered(None), Applied], Restored),
        (1, &[inquiring, alone, CaughtUp, Answered(None), Recorded, Applied], Serving),
        (1, &[inquiring, alone, Answered(Some(OTHER.node)), Recorded, Applied], Conflict),
    ];
    for (listed, inputs, expected) in rows {
        assert_eq!(run(&listing(*listed), inputs).state(), *expected, "{inputs:?}");
    }
}

#[test]
#[should_panic(expected = "is_inquiring")]
fn rival_cannot_stop_a_serving_node() {
    run(&listing(1), &[Input::Log(&[ME]), Input::CaughtUp, Input::Answered(Some(OTHER.node))]);
}
