//! [`Sampler`]: compares all that a state machine holds with the model, now and then: after an
//! installed snapshot, after a restart, at the end of a run, and regularly in between.
//!
//! User rows are compared with the model, one by one. Rows under the reserved prefix (sessions,
//! membership) have no model; their hash at an applied index must be the same on every replica.
//! Each key with a lease must have its link, and no link may outlive its lease.

use super::model::Model;
use crate::hooks::{Node, Verdict, Violation};
use beachdb_base::batch::RESERVED_KEY_END;
use beachdb_base::hash::key_hash;
use beachdb_base::lease::{LINKS_END, LINKS_START, links_of};
use beachdb_base::{LogIndex, ReplicaId, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_node::{Lookup, ReadFault, Slice, SliceRange};
use beachdb_proto::ScanEntry;
use std::collections::BTreeMap;

/// A comparison follows one in this many steps that applied entries.
const ONE_IN: u64 = 2_000;
/// Hashes of internal rows remembered.
const KEPT_HASHES: usize = 2_000;

/// Samples the rows of the nodes and compares them with the model.
pub struct Sampler {
    random: SimRandom,
    internal: BTreeMap<LogIndex, (u64, ReplicaId)>,
}

impl Sampler {
    /// For one run.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { random: SimRandom::new(seed ^ 0xc0_47e4), internal: BTreeMap::new() }
    }

    /// Whether it is time for a comparison.
    pub fn is_due(&mut self) -> bool {
        self.random.chance(1, ONE_IN)
    }

    /// All rows can be read.
    ///
    /// # Errors
    /// Some cannot.
    pub fn readable(node: &Node) -> Verdict {
        let unreadable = |fault: ReadFault| {
            Violation::new("checkpoints-can-be-restored", format!("{}: {fault}", node.replica()))
        };
        rows_from(node, RESERVED_KEY_END).map(drop).map_err(unreadable)?;
        node.machine().internal_rows().map(drop).map_err(|error| unreadable(error.into()))
    }

    /// Everything in this node's state machine is what the model has at its place. A disk that
    /// cannot be read says nothing.
    pub fn compare(&mut self, model: &Model, node: &Node) -> Verdict {
        if node.last_seq() > model.shown() || node.applied() > model.applied() {
            // It replays what it had applied before the judge knew its place; a later sample
            // will see it.
            return Ok(());
        }
        if let Ok(entries) = rows_from(node, RESERVED_KEY_END) {
            let verdict = model.check_scan(RESERVED_KEY_END, None, node.last_seq(), &entries);
            verdict
                .map_err(|v| Violation::new(v.rule, format!("{}: {}", node.replica(), v.what)))?;
        }
        if let Ok(links) = rows(node, LINKS_START, Some(LINKS_END)) {
            check_links(model, node.replica(), (node.applied(), node.last_seq()), &links)?;
        }
        let Ok(rows) = node.machine().internal_rows() else { return Ok(()) };
        let mut bytes = Vec::new();
        for (key, value) in &rows {
            bytes.extend_from_slice(key);
            bytes.push(0);
            bytes.extend_from_slice(value);
        }
        self.compare_internal(node.replica(), node.applied(), key_hash(&bytes), rows.len())
    }

    fn compare_internal(
        &mut self,
        replica: ReplicaId,
        applied: LogIndex,
        hash: u64,
        rows: usize,
    ) -> Verdict {
        let (expected, first) = *self.internal.entry(applied).or_insert((hash, replica));
        if self.internal.len() > KEPT_HASHES {
            self.internal.pop_first();
        }
        if expected != hash {
            let what = format!(
                "after entry {applied}, the {rows} internal rows of {replica} differ from those of {first}"
            );
            return Err(Violation::new("state-machine-safety", what));
        }
        Ok(())
    }
}

/// A replica has these links as of `seq`. A live lease may have further ones, of keys that were
/// overwritten.
fn check_links(
    model: &Model,
    replica: ReplicaId,
    (index, seq): (LogIndex, SequenceNumber),
    links: &[ScanEntry],
) -> Verdict {
    let broken = |what| Err(Violation::new("links-follow-their-lease", what));
    let mut of_live_leases = 0;
    for id in model.leases.all_at(index).into_keys() {
        let (start, end) = links_of(id);
        let own = links.iter().filter(|link| link.key >= start && link.key < end);
        let linked: Vec<_> = own.map(|link| &link.value).collect();
        if let Some(key) = model.keys_of(id, seq).iter().find(|key| !linked.contains(key)) {
            return broken(format!(
                "as of {seq}, {replica} has no link from lease {id} to {key:?}"
            ));
        }
        of_live_leases += linked.len();
    }
    if of_live_leases < links.len() {
        return broken(format!("as of {seq}, {replica} has links of ended leases: {links:?}"));
    }
    Ok(())
}

/// All rows from `start` on, as of the node's last sequence number.
pub fn rows_from(node: &Node, start: &[u8]) -> Result<Vec<ScanEntry>, ReadFault> {
    rows(node, start, None)
}

fn rows(node: &Node, start: &[u8], end: Option<&[u8]>) -> Result<Vec<ScanEntry>, ReadFault> {
    let (mut entries, mut start) = (Vec::new(), start.to_vec());
    loop {
        let range = SliceRange {
            start: &start,
            end,
            limit: usize::MAX,
            max_bytes: usize::MAX,
            keys_only: false,
            reverse: false,
            at: node.last_seq(),
            cached: 0,
        };
        let slice: Slice = match node.machine().scan(&range)? {
            Lookup::Ready(slice) => slice,
            Lookup::Disk(read) => read()?,
        };
        entries.extend(slice.entries);
        match slice.resume {
            Some(resume) => start = resume,
            None => return Ok(entries),
        }
    }
}
