//! [`Models`]: a model of each region, which follows its log, and the rules that the replicas must
//! keep.
//!
//! The first replica that applies an entry adds it to the model, and all others must agree. A
//! child's model begins as a copy of its parent's before the split. Each value is a number that was
//! written once.

use super::{ELECTION_TIMEOUT_MS, KEYS, Verdict, key};
use crate::hooks::{Node, broken};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::hash::key_hash;
use beachdb_base::region::{Birth, KeyRange, KeysChange, Region, RegionMap};
use beachdb_base::{LogIndex, RegionId, ReplicaId, SequenceNumber, Term};
use beachdb_node::{Action, EntryOutcome, Lookup, Observed};
use beachdb_proto::{ErrorCode, Response};
use std::collections::{BTreeMap, BTreeSet};

/// A leader that was cut off believes in itself for a while, and so do the followers that still
/// hear it.
const AGE_SLACK_MS: u64 = 4 * ELECTION_TIMEOUT_MS;

/// Where in a region's history something happened.
type Moment = (LogIndex, SequenceNumber);

#[derive(Clone, Default)]
struct Model {
    entries: BTreeMap<LogIndex, (Term, u64, EntryOutcome)>,
    /// Each range of the region, from when it was in force, and the time of that moment.
    ranges: Vec<(Moment, u64, KeyRange)>,
    values: BTreeMap<Vec<u8>, Vec<(Moment, u64)>>,
    /// The writes of sessions that were applied, by session and sequence.
    writes: BTreeMap<(u64, u64), LogIndex>,
}

/// Checks the nodes and the replies of each region against its model.
pub struct Models {
    models: BTreeMap<RegionId, Model>,
    /// The newest range of each region.
    map: RegionMap,
    /// The entry that created each child.
    born_at: BTreeMap<RegionId, LogIndex>,
    sessions: BTreeSet<u64>,
    /// The disk on which each replica has lived; `None` after its removal.
    replicas: BTreeMap<(RegionId, ReplicaId), Option<u64>>,
}

pub fn number_in(value: &[u8]) -> u64 {
    value.first_chunk().map_or(0, |number| u64::from_be_bytes(*number))
}

impl Model {
    fn range(&self, is_before: impl Fn(Moment) -> bool) -> Option<&KeyRange> {
        self.ranges.iter().rfind(|(at, ..)| is_before(*at)).map(|(.., range)| range)
    }

    fn value(&self, key: &[u8], is_before: impl Fn(Moment) -> bool) -> Option<u64> {
        self.values.get(key)?.iter().rfind(|(at, _)| is_before(*at)).map(|(_, value)| *value)
    }

    /// The model of a child that is born at `index`.
    fn before(&self, index: LogIndex) -> Self {
        let mut child = Self { entries: BTreeMap::new(), ranges: Vec::new(), ..self.clone() };
        child.values.values_mut().for_each(|values| values.retain(|((at, _), _)| *at < index));
        child.writes.retain(|_, at| *at < index);
        child
    }

    fn write(&mut self, index: LogIndex, batch: &BatchRef<'_>, outcome: EntryOutcome) -> Verdict {
        let checked = self.range(|_| true).map_or(Ok(()), |range| range.check_batch(batch));
        let first_seq = match (outcome, checked) {
            (EntryOutcome::Written { first_seq, .. }, Ok(())) => first_seq,
            (EntryOutcome::Written { .. }, Err(why)) => {
                let what = format!("entry {index} was applied: {why:?}");
                return broken("a region keeps to its range", what);
            }
            (EntryOutcome::Refused(ErrorCode::Moved | ErrorCode::CrossRegion), Ok(())) => {
                let what = format!("entry {index} was refused, but is in the range");
                return broken("a region keeps to its range", what);
            }
            _ => return Ok(()),
        };
        if let Some(first) = self.writes.insert((batch.client_id(), batch.client_sequence()), index)
        {
            let what = format!("entries {first} and {index}");
            return broken("a write of a session is applied once", what);
        }
        for (seq, op) in (first_seq.0..).zip(batch.ops()) {
            if let Op::Put { key, value } = op {
                self.values
                    .entry(key.to_vec())
                    .or_default()
                    .push(((index, SequenceNumber(seq)), number_in(value)));
            }
        }
        Ok(())
    }
}

impl Default for Models {
    fn default() -> Self {
        let first = Model { ranges: vec![Default::default()], ..Model::default() };
        Self {
            models: BTreeMap::from([(RegionId::FIRST, first)]),
            map: [Region::whole()].iter().collect(),
            born_at: BTreeMap::new(),
            sessions: BTreeSet::new(),
            replicas: BTreeMap::new(),
        }
    }
}

impl Models {
    /// The newest range of each region.
    pub const fn map(&self) -> &RegionMap {
        &self.map
    }

    /// The entries at which a region was split.
    pub fn splits_of(&self, region: RegionId) -> impl Iterator<Item = LogIndex> {
        self.models
            .get(&region)
            .into_iter()
            .flat_map(|model| model.ranges.iter().skip(1).map(|((at, _), ..)| *at))
    }

    /// A replica has started on this disk of its machine.
    pub fn opened(&mut self, region: RegionId, node: &Node, disk: u64) -> Verdict {
        let id = node.replica();
        match *self.replicas.entry((region, id)).or_insert(Some(disk)) {
            None => broken("no removed replica returns", format!("{id} of region {region}")),
            Some(first) if first != disk => broken(
                "no replica is created twice",
                format!("{id} of region {region}, on a new disk"),
            ),
            Some(_) => self.check_state(region, node),
        }
    }

    pub fn removed(&mut self, region: RegionId, replica: ReplicaId) {
        self.replicas.insert((region, replica), None);
    }

    /// Takes what one step of a replica has led to. Returns the children that it must have started.
    pub fn stepped(
        &mut self,
        now_ms: u64,
        region: RegionId,
        node: &Node,
        actions: &[Action],
    ) -> Verdict<Vec<RegionId>> {
        let (id, mut children, mut is_new_state) = (node.replica(), Vec::new(), false);
        for action in actions {
            match action {
                Action::Observed(Observed::Installed { .. }) => is_new_state = true,
                Action::Observed(Observed::Applied { index, term, payload, outcome }) => {
                    let batch = BatchRef::of_valid(payload);
                    self.applied(now_ms, region, (*index, *term), &batch, *outcome)?;
                    is_new_state |= batch.keys().is_some();
                    if let (Some(KeysChange::Split(split)), EntryOutcome::Written { .. }) =
                        (batch.keys(), outcome)
                    {
                        children.extend(split.members.replica(id).map(|_| split.birth.child.id));
                    }
                }
                _ => {}
            }
        }
        if is_new_state { self.check_state(region, node).map(|()| children) } else { Ok(children) }
    }

    fn applied(
        &mut self,
        now_ms: u64,
        region: RegionId,
        (index, term): (LogIndex, Term),
        batch: &BatchRef<'_>,
        outcome: EntryOutcome,
    ) -> Verdict {
        let change = batch.keys().filter(|_| matches!(outcome, EntryOutcome::Written { .. }));
        if let Some(KeysChange::Begin(birth)) = &change {
            self.born(index, birth)?;
        }
        let Some(model) = self.models.get_mut(&region) else {
            let what = format!("region {region} has applied entry {index} first");
            return broken("a child begins with its KEYS entry", what);
        };
        let entry = (term, key_hash(batch.as_bytes()), outcome);
        match model.entries.insert(index, entry) {
            Some(known) if known == entry => return Ok(()),
            Some(known) => {
                let what = format!("entry {index} of region {region}: {known:?} and {entry:?}");
                return broken("replicas agree", what);
            }
            None => {}
        }
        match (change, outcome) {
            (Some(KeysChange::Begin(birth)), EntryOutcome::Written { last_seq, .. }) => {
                model.ranges.push(((index, last_seq), now_ms, birth.child.range));
            }
            (Some(KeysChange::Split(split)), EntryOutcome::Written { last_seq, .. }) => {
                model.ranges.push(((index, last_seq), now_ms, split.birth.parent.range.clone()));
                self.born(index, &split.birth)?;
            }
            (_, EntryOutcome::Registered { client_id, .. }) if !self.sessions.insert(client_id) => {
                let what = format!("{client_id}, again by region {region}");
                return broken("a session id is issued once", what);
            }
            _ if batch.internal().is_none() => model.write(index, batch, outcome)?,
            _ => {}
        }
        Ok(())
    }

    /// The parent has applied a split, or the child its first entry. Either may come first.
    fn born(&mut self, index: LogIndex, Birth { parent, child, .. }: &Birth) -> Verdict {
        let born_at = *self.born_at.entry(child.id).or_insert(index);
        if born_at != index {
            let what = format!("region {} begins at entries {born_at} and {index}", child.id);
            return broken("a child starts with its parent's state", what);
        }
        if !self.models.contains_key(&child.id) {
            let model = self.models[&parent.id].before(index);
            self.models.insert(child.id, model);
            self.map.extend([parent, child]);
        }

        // The last range ends at the empty key, where the first one starts.
        let regions = self.map.by_key();
        let successors = regions.iter().cycle().skip(1);
        if regions.iter().zip(successors).any(|(one, next)| one.range.end != next.range.start) {
            return broken("the ranges cover all keys once", format!("{:?}", self.map));
        }
        Ok(())
    }

    /// The range and the keys of a replica are those of the model at its last applied entry.
    pub fn check_state(&self, region: RegionId, node: &Node) -> Verdict {
        let (applied, who) = (node.applied(), format!("{} of region {region}", node.replica()));
        let is_before = |(at, _): Moment| at <= applied;
        let model = self.models.get(&region);
        // A new child has its parent's state until it applies its first entry.
        let Some((model, range)) = model.and_then(|model| Some((model, model.range(is_before)?)))
        else {
            return Ok(());
        };
        if let Some(own) =
            node.region().filter(|own| applied > LogIndex::ZERO && own.range != *range)
        {
            let what = format!("{who} has {:?} at entry {applied}, not {range:?}", own.range);
            return broken("a replica has the range of its log", what);
        }
        for key in (0..KEYS).map(key) {
            let found = match node.machine().get(&key, None) {
                Ok(Lookup::Ready(found)) => Ok(found),
                Ok(Lookup::Disk(read)) => read(),
                Err(fault) => Err(fault),
            };
            // The disk may have reached its planned crash.
            let Ok(found) = found else { return Ok(()) };
            let (found, expected) = (
                found.map(|(_, value)| number_in(&value)),
                model.value(&key, is_before).filter(|_| range.contains(&key)),
            );
            if found != expected {
                let key = key.escape_ascii();
                let what =
                    format!("{who} at entry {applied}: {key} is {found:?}, not {expected:?}");
                return broken("a replica has the keys of its log", what);
            }
        }
        Ok(())
    }

    /// A replica has answered a get.
    pub fn read(&self, now_ms: u64, region: RegionId, key: &[u8], response: &Response) -> Verdict {
        let (answer, age_ms) = match response {
            Response::Stale { staleness, answer } => (&**answer, staleness.age_ms),
            other => (other, None),
        };
        let (found, applied) = match answer {
            Response::Value { value, applied, .. } => (Some(number_in(value)), *applied),
            Response::NotFound { applied } => (None, *applied),
            _ => return Ok(()),
        };
        let (is_before, shown) = (|(_, at): Moment| at <= applied, key.escape_ascii());
        let model = self
            .models
            .get(&region)
            .filter(|model| model.range(is_before).is_some_and(|range| range.contains(key)));
        let Some(model) = model else {
            let what = format!("region {region} has read {shown} at sequence number {applied}");
            return broken("a region keeps to its range", what);
        };
        if found != model.value(key, is_before) {
            let what = format!(
                "region {region} has read {found:?} for {shown} at sequence number {applied}"
            );
            return broken("a read sees the log", what);
        }
        let moved_at_ms = model
            .ranges
            .iter()
            .find(|(.., range)| !range.contains(key))
            .map(|(_, at_ms, _)| *at_ms);
        match age_ms.zip(moved_at_ms) {
            Some((age_ms, moved_at_ms)) if now_ms > moved_at_ms + age_ms + AGE_SLACK_MS => broken(
                "a stale read reports its age",
                format!(
                    "region {region} lost {shown} at {moved_at_ms} ms, but a read of it is said to be {age_ms} ms old"
                ),
            ),
            _ => Ok(()),
        }
    }
}
