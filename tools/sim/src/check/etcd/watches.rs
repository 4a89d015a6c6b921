//! [`Watches`]: the watches of one client. They share a stream, and resume after the revision of
//! their last response.
//!
//! | response with the revision R | must have |
//! |---|---|
//! | to one watch | exactly the model's events of its range, from its cursor through R |
//! | progress of the stream | the same for each watch, so there is no such event |
//! | a compaction | a cursor below the history floor |

use super::{encode, revision, unfit};
use crate::check::history::History;
use crate::check::marks;
use crate::check::model::Model;
use crate::check::users::{KEYS, key};
use crate::check::versions::Value;
use crate::hooks::{Verdict, Violation};
use crate::wire::{CallId, GrpcConnection};
use beachdb_base::SequenceNumber;
use beachdb_base::change::ChangeKind;
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{
    Empty, Event, KeyValue, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Watches of a client.
const WATCHES: usize = 2;
/// The watch id of a response that concerns no single watch.
const NO_WATCH: i64 = -1;
/// The types of events.
const PUT: i32 = 0;
const DELETE: i32 = 1;

/// The watches of a client of etcd's API.
pub struct Watches {
    random: SimRandom,
    stream: Option<CallId>,
    /// By the id that the client has chosen.
    watches: BTreeMap<i64, Watch>,
    /// The watches that have ended as compacted. As in etcd, a cancellation in flight is answered.
    compacted: BTreeSet<i64>,
    last_id: i64,
}

struct Watch {
    /// Its `start_revision` is the cursor: the first revision whose events it does not have. 0: it
    /// begins with the next change.
    request: WatchCreateRequest,
    /// The present stream has confirmed it.
    is_created: bool,
}

impl Watches {
    pub const fn new(random: SimRandom) -> Self {
        Self {
            random,
            stream: None,
            watches: BTreeMap::new(),
            compacted: BTreeSet::new(),
            last_id: 0,
        }
    }

    /// The stream has ended.
    pub fn interrupted(&mut self) {
        self.stream = None;
        self.watches.values_mut().for_each(|watch| watch.is_created = false);
    }

    /// Opens the stream if necessary. Then it may begin a watch, cancel one, or ask for progress.
    pub fn act(&mut self, connection: &mut GrpcConnection, history: &History) {
        let create = |watch: &Watch| WatchRequest {
            create_request: Some(watch.request.clone()),
            ..WatchRequest::default()
        };
        let stream = *self.stream.get_or_insert_with(|| {
            let stream = connection.open("Watch/Watch", None);
            self.watches
                .values()
                .for_each(|watch| connection.send(stream, &encode(&create(watch)), false));
            stream
        });
        let mut request = WatchRequest::default();
        match self.random.below(40) {
            _ if self.watches.len() < WATCHES => {
                let watch = self.draw(history);
                request = create(&watch);
                self.watches.insert(self.last_id, watch);
            }
            0 | 1 => {
                let watch_id = *self.watches.keys().next().expect("it has all of them");
                request.cancel_request = Some(WatchCancelRequest { watch_id });
            }
            2..14 => request.progress_request = Some(Empty {}),
            _ => return,
        }
        connection.send(stream, &encode(&request), false);
    }

    fn draw(&mut self, history: &History) -> Watch {
        let (random, newest) = (&mut self.random, history.floor().seq.0);
        let (a, b) = (random.below(KEYS), random.below(KEYS));
        let start_revision = match (history.model.changes.floor(), random.below(6)) {
            (None, _) | (_, 0) => 0,
            (Some(floor), 1) => floor.0,
            (Some(floor), 2) => floor.0.saturating_sub(random.below(30)).max(2),
            _ => newest.saturating_sub(random.below(100)).max(2),
        };
        self.last_id += 1;
        let request = WatchCreateRequest {
            fragment: false,
            key: key(a.min(b)),
            range_end: if random.chance(1, 4) { Bytes::new() } else { key(a.max(b) + 1) },
            start_revision: start_revision as i64,
            progress_notify: random.chance(1, 2),
            prev_kv: random.chance(1, 2),
            watch_id: self.last_id,
            filters: Vec::new(),
        };
        Watch { request, is_created: false }
    }

    pub fn answered(&mut self, response: &WatchResponse, history: &mut History) -> Verdict {
        let through = revision(response.header.as_ref())?;
        if response.watch_id == NO_WATCH && !response.canceled {
            history.marks.add(marks::ETCD_PROGRESS, 1);
            let mut created = self.watches.values_mut().filter(|watch| watch.is_created);
            return created.try_for_each(|watch| watch.advance(through, &[], &history.model));
        }
        let is_cancellation = response.canceled && response.compact_revision == 0;
        if is_cancellation && self.compacted.remove(&response.watch_id) {
            return Ok(());
        }
        let watch = self.watches.get_mut(&response.watch_id);
        let watch = watch.filter(|watch| watch.is_created != response.created);
        let watch = watch.ok_or_else(|| unfit(response))?;
        if response.created {
            watch.is_created = true;
            if watch.request.start_revision == 0 {
                watch.request.start_revision = through.next().0 as i64;
            }
            return Ok(());
        }
        if !response.canceled {
            history.marks.add(marks::ETCD_EVENTS, (!response.events.is_empty()).into());
            return watch.advance(through, &response.events, &history.model);
        }
        let next = watch.next();
        self.watches.remove(&response.watch_id);
        if response.compact_revision > 0 {
            history.marks.add(marks::ETCD_COMPACTED, 1);
            self.compacted.insert(response.watch_id);
            return history.model.changes.check_too_old(next, &format!("{response:?}"));
        }
        if response.cancel_reason.is_empty() { Ok(()) } else { Err(unfit(response)) }
    }
}

impl Watch {
    const fn next(&self) -> SequenceNumber {
        SequenceNumber(self.request.start_revision as u64)
    }

    /// A response says that these are all events up to `through`.
    fn advance(&mut self, through: SequenceNumber, found: &[Event], model: &Model) -> Verdict {
        let from = self.next();
        self.request.start_revision = through.next().0 as i64;
        let broken = |what: String| {
            let what = format!("{:?} from {from} through {through}: {what}", self.request);
            Err(Violation::new("watches-get-every-change-once", what))
        };
        if through.next() < from {
            return broken("the client would resume before its cursor".into());
        }
        if !model.known(through, "a watch")? || !model.known(from.prev(), "a watch")? {
            return Ok(());
        }
        let mut found = found.iter().peekable();
        for (seq, event) in self.expected(from, through, model) {
            // A native delete of a missing key has no event, unless the state before it is gone.
            let is_optional = event.kind == DELETE && event.prev_kv.is_none();
            let is_oldest = Some(seq) <= model.changes.kept_from();
            if is_optional && !is_oldest {
                continue;
            }
            let may_lack = !self.request.prev_kv || is_oldest;
            let fits = |found: &&Event| {
                let previous = event.prev_kv.as_ref().filter(|_| self.request.prev_kv);
                (found.kind, &found.kv) == (event.kind, &event.kv)
                    && (found.prev_kv.as_ref() == previous || found.prev_kv.is_none() && may_lack)
            };
            if found.next_if(fits).is_none() && !is_optional {
                return broken(format!("found {:?}, expected {event:?}", found.peek()));
            }
        }
        found.next().map_or(Ok(()), |extra| broken(format!("{extra:?} is one too many")))
    }

    /// The events of its range, each with its revision and `prev_kv`.
    fn expected(
        &self,
        from: SequenceNumber,
        through: SequenceNumber,
        model: &Model,
    ) -> Vec<(SequenceNumber, Event)> {
        let WatchCreateRequest { key: start, range_end: end, .. } = &self.request;
        let is_watched = |key: &Bytes| key == start || start <= key && key < end;
        let at = |key: &Bytes, seq| {
            model.keys().at(key, seq).map(|(seq, value)| key_value(key, seq, value))
        };
        let mut events = Vec::new();
        for change in model.changes.since(from).iter().take_while(|change| change.seq <= through) {
            let seq = change.seq;
            let keys = match &change.kind {
                ChangeKind::DeleteRange { end } => {
                    let deleted = model.keys().range(&change.key, Some(end), seq.prev());
                    deleted.map(|(key, ..)| key.clone()).collect()
                }
                _ => vec![change.key.clone()],
            };
            events.extend(keys.into_iter().filter(is_watched).map(|key| {
                let (kv, prev_kv) = (at(&key, seq), at(&key, seq.prev()));
                let kind = if kv.is_some() { PUT } else { DELETE };
                let deleted = KeyValue { key, mod_revision: seq.0 as i64, ..KeyValue::default() };
                (seq, Event { kind, kv: kv.or(Some(deleted)), prev_kv })
            }));
        }
        events
    }
}

fn key_value(key: &Bytes, modified: SequenceNumber, value: &Value) -> KeyValue {
    KeyValue {
        key: key.clone(),
        create_revision: value.created.0 as i64,
        mod_revision: modified.0 as i64,
        version: value.version as i64,
        value: value.bytes.clone(),
        lease: value.lease.0 as i64,
    }
}
