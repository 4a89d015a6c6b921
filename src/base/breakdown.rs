//! [`Breakdown`]: where the time of one request went, stage by stage.
//!
//! ```text
//!  last byte in                                                                     last byte out
//!   │ parse │ queue │ append │ sync │ replicate │ commit │ apply │ read_job │ respond │ flush │
//!   └───────┴───────┴────────┴──────┴───────────┴────────┴───────┴──────────┴─────────┴───────┘
//! ```
//!
//! A request is in one stage at a time, named after what it waits for. The stages never overlap, so
//! their sum is exactly the total. If two things run in parallel, such as the local sync and those
//! of other nodes, the time belongs to the one that the request waited for. See
//! `node::replica::quorum_path`.
//!
//! It reads no clock: the caller passes the time at the end of each stage.

use super::trace::Stage;
use super::{Nanos, NodeId};

/// How many stages a request can spend time in: all but the total.
const PARTS: usize = Stage::ALL.len() - 1;

/// The time that one request spent in each stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Breakdown {
    begun: Nanos,
    /// Up to here its time is accounted for.
    known: Nanos,
    parts: [u64; PARTS],
    peer: Option<NodeId>,
    request_bytes: usize,
}

impl Breakdown {
    /// Starts the breakdown of a request whose last byte arrived at `at`.
    #[must_use]
    pub const fn begun(at: Nanos, request_bytes: usize) -> Self {
        Self { begun: at, known: at, parts: [0; PARTS], peer: None, request_bytes }
    }

    /// Adds the time from the end of the previous stage until `at` to `stage`. An earlier `at`
    /// changes nothing.
    #[inline]
    pub fn until(&mut self, stage: Stage, at: Nanos) {
        debug_assert!(stage != Stage::Total, "the total is the sum of the others");
        self.parts[stage as usize] += at.since(self.known);
        self.known = self.known.max(at);
    }

    /// The acknowledgement of this other node was the last one that was needed.
    pub const fn completed_by(&mut self, peer: NodeId) {
        self.peer = Some(peer);
    }

    /// The other node whose acknowledgement completed the quorum; `None` when it was this node's
    /// disk, or none was needed.
    #[must_use]
    pub const fn peer(&self) -> Option<NodeId> {
        self.peer
    }

    /// Bytes that the request took on the wire.
    #[must_use]
    pub const fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Up to when its time is accounted for.
    #[must_use]
    pub const fn known_to(&self) -> Nanos {
        self.known
    }

    /// The sum of all stages so far, in nanoseconds.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.known.since(self.begun)
    }

    /// Nanoseconds in one stage.
    #[must_use]
    pub fn of(&self, stage: Stage) -> u64 {
        match stage {
            Stage::Total => self.total(),
            stage => self.parts[stage as usize],
        }
    }

    /// The stages in order, with their nanoseconds; the total is not among them.
    pub fn stages(&self) -> impl Iterator<Item = (Stage, u64)> {
        Stage::ALL.into_iter().zip(self.parts)
    }

    /// The longest stage, with its nanoseconds. In a tie, the first stage wins.
    #[must_use]
    pub fn longest(&self) -> (Stage, u64) {
        let longest =
            |best: (Stage, u64), next: (Stage, u64)| if next.1 > best.1 { next } else { best };
        self.stages().fold((Stage::Parse, 0), longest)
    }

    /// One sentence: what took most of the time. `write`: the request went through the log.
    #[must_use]
    pub fn sentence(&self, write: bool) -> String {
        let (stage, ns) = self.longest();
        let what = match (stage, self.peer) {
            (Stage::Parse, _) => "waited while the event loop was busy with other connections",
            (Stage::Queue, _) if write => "waited in this node's queue to be proposed",
            (Stage::Queue, _) => "waited in this node's queue",
            (Stage::Append, _) => "waited for the sync of the previous log group",
            (Stage::Sync, _) => "waited for the disk of this node",
            (Stage::Replicate, Some(node)) => {
                &format!("waited for the other nodes; node {node} completed the quorum")
            }
            (Stage::Replicate, None) if write => {
                "waited for the other nodes; too few of them replied"
            }
            (Stage::Replicate, None) => "waited for the other nodes to confirm the leader",
            (Stage::Commit, _) => "waited for the commit decision",
            (Stage::Apply, _) if write => "waited to be applied",
            (Stage::Apply, _) => "waited until this node had applied earlier committed entries",
            (Stage::ReadJob, _) => "waited for a read of this node's disk",
            (Stage::Respond, _) => "waited for the end of the event loop's iteration",
            (Stage::Flush | Stage::Total, _) => "waited for the client to read the reply",
        };
        format!("{} of {}: {what}", time(ns), time(self.total()))
    }
}

/// Nanoseconds as readable text: `870 ns`, `41.2 µs`, `3.1 ms`, `2.5 s`.
#[must_use]
pub fn time(ns: u64) -> String {
    let of = |unit: f64, name: &str| format!("{:.1} {name}", ns as f64 / unit);
    match ns {
        0..1_000 => format!("{ns} ns"),
        1_000..1_000_000 => of(1e3, "µs"),
        1_000_000..1_000_000_000 => of(1e6, "ms"),
        _ => of(1e9, "s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stages_sum_to_the_total_whatever_order_the_moments_come_in() {
        let mut path = Breakdown::begun(Nanos(1_000), 60);
        path.until(Stage::Parse, Nanos(1_010));
        path.until(Stage::Queue, Nanos(1_500));
        // Its job had started before it was admitted, as another clock saw it.
        path.until(Stage::Append, Nanos(900));
        path.until(Stage::Sync, Nanos(3_001_500));
        path.until(Stage::Commit, Nanos(3_001_600));
        path.until(Stage::Respond, Nanos(3_001_600));
        path.until(Stage::Flush, Nanos(3_021_600));
        assert_eq!(path.stages().map(|(_, ns)| ns).sum::<u64>(), path.total());
        assert_eq!((path.total(), path.of(Stage::Sync)), (3_020_600, 3_000_000));
        assert_eq!(path.of(Stage::Append), 0);
        assert_eq!(path.sentence(true), "3.0 ms of 3.0 ms: waited for the disk of this node");
    }

    #[test]
    fn the_sentence_names_the_node_that_completed_the_quorum() {
        let mut path = Breakdown::begun(Nanos(0), 60);
        path.completed_by(NodeId(3));
        path.until(Stage::Replicate, Nanos(41_200));
        let expected =
            "41.2 µs of 41.2 µs: waited for the other nodes; node 3 completed the quorum";
        assert_eq!(path.sentence(true), expected);
    }
}
