//! [`Watchers`]: clients that watch a key, a prefix, a range, or everything, and trim the history
//! now and then.
//!
//! ```text
//!  begin: from now on, from the floor, or from any number ◄── SNAPSHOT_TOO_OLD ──┐
//!    └─► WATCH from N ───────────────────────────────────────────────────────────┘
//!          ├─► changes through M ──► WATCH from M + 1, perhaps at another node
//!          └─► no answer ──► the same request at another node
//! ```
//!
//! Each answer is compared with [`ChangeLog`]. Because a watch continues after what was answered,
//! it gets each change once over its whole life.

use super::caller::Caller;
use super::changes::{ChangeLog, KeyRange};
use super::history::History;
use super::users::{KEYS, key, millis};
use super::{holders, marks};
use crate::hooks::{ClientPort, Clients, Setup, Violation};
use beachdb_base::change::ChangeKind;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::{AdminRequest, ErrorCode, ErrorReply, Request, Response};
use bytes::Bytes;
use std::cell::RefCell;
use std::rc::Rc;

/// Clients that watch.
const WATCHERS: usize = 3;
/// Longest pause after an answer.
const THINK_MS: u64 = 300;
/// One of this many requests trims the history.
const TRIMS_ONE_IN: u64 = 60;

/// The simulated clients that watch keys.
pub struct Watchers {
    history: Rc<RefCell<History>>,
    watchers: Vec<Watcher>,
    stopped: bool,
}

struct Watcher {
    /// A request keeps the number to which it trims the history; `None`: it watches.
    caller: Caller<Option<SequenceNumber>>,
    range: KeyRange,
    /// The first number whose changes it does not know; 0: it begins with the next change.
    next: SequenceNumber,
    /// It asks again at once, at the same node, and waits briefly. Only then do a change and the
    /// end of a wait often meet in one turn.
    is_eager: bool,
}

impl Watchers {
    /// For one run.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let mut random = SimRandom::new(setup.seed ^ 0x0a_7c_4e_55);
        let watchers = (0..if setup.history { WATCHERS } else { 0 }).map(|_| Watcher {
            caller: Caller::new(random.fork(), Nanos(millis(1 + random.below(5_000)))),
            range: KeyRange { start: Bytes::new(), end: Bytes::new() },
            next: SequenceNumber::ZERO,
            is_eager: false,
        });
        Self { watchers: watchers.collect(), history, stopped: false }
    }
}

impl Watcher {
    /// Begins another watch.
    fn begin(&mut self, changes: &ChangeLog) {
        let random = &mut self.caller.random;
        let (a, b) = (random.below(KEYS), random.below(KEYS));
        let (start, end) = match random.below(5) {
            0 => (Bytes::new(), Bytes::new()),
            1 => (key(a), Bytes::from([&key(a)[..], b"\0"].concat())),
            2 => (Bytes::from_static(b"key-0"), Bytes::from_static(b"key-1")),
            3 => (holders::key(a), Bytes::new()),
            _ => (key(a.min(b)), key(a.max(b) + 1)),
        };
        self.range = KeyRange { start, end };
        self.is_eager = random.chance(1, 3);
        let Some(floor) = changes.floor() else {
            self.next = SequenceNumber::ZERO;
            return;
        };
        let last = changes.since(floor).last().map_or(floor, |change| change.seq);
        self.next = match random.below(8) {
            0 => SequenceNumber::ZERO,
            1..5 => floor,
            5 => SequenceNumber(floor.0.saturating_sub(random.below(30)).max(1)),
            _ => SequenceNumber(floor.0 + random.below(last.0 - floor.0 + 1)),
        };
    }

    fn ask(&mut self, port: &mut ClientPort, changes: &ChangeLog) {
        let origin = self.caller.next_origin(port);
        let deadline_ms = 100 + self.caller.random.below(1_900) as u32;
        let trims = match changes.floor() {
            Some(floor) if !self.is_eager && self.caller.random.chance(1, TRIMS_ONE_IN) => {
                self.choose_floor(changes, floor)
            }
            _ => None,
        };
        let waits = if self.is_eager { [2, 5, 10, 20] } else { [0, 5, 50, 3_000] };
        let wait_ms = waits[self.caller.random.below(4) as usize];
        let request = match trims {
            Some(seq) => Request::Admin(AdminRequest::TrimHistory(seq)),
            None => Request::Watch {
                from: self.next,
                wait_ms,
                max_bytes: [0, 1, 300][self.caller.random.below(3) as usize],
                start: &self.range.start,
                end: &self.range.end,
            },
        };
        port.send(origin.conn, origin.request_id, &request, deadline_ms);
        let due = port.now().plus(millis(u64::from(wait_ms + deadline_ms)));
        self.caller.await_reply(origin, due, trims);
    }

    /// Mostly the number of a delete, because a tombstone at the floor must stay.
    fn choose_floor(
        &mut self,
        changes: &ChangeLog,
        floor: SequenceNumber,
    ) -> Option<SequenceNumber> {
        let recent = changes.since(floor.next());
        let from = self.caller.random.below(recent.len().max(1) as u64) as usize;
        let deletes = |kind: &ChangeKind| !matches!(kind, ChangeKind::Put { .. });
        let rest = recent.get(from..)?;
        rest.iter().find(|change| deletes(&change.kind)).or(rest.first()).map(|change| change.seq)
    }

    fn answered(
        &mut self,
        trims: Option<SequenceNumber>,
        response: &Response,
        history: &mut History,
    ) -> bool {
        let changes = &history.model.changes;
        let (verdict, mark) = match (response, trims) {
            (Response::Changes { floor, changes: found }, None) => {
                let verdict = history.model.check_changes(&self.range, self.next, *floor, found);
                // The node may lag.
                self.next = self.next.max(found.through.next());
                let mark = if found.changes.is_empty() {
                    marks::NO_CHANGE
                } else {
                    marks::CHANGES_WATCHED
                };
                (verdict, mark)
            }
            (Response::Written { .. }, Some(seq)) => {
                let floor = changes.floor();
                let verdict = if floor >= Some(changes.state_at(seq)) {
                    Ok(())
                } else {
                    let what =
                        format!("a trim to {seq} was acknowledged, but the floor is {floor:?}");
                    Err(Violation::new("history-is-trimmed", what))
                };
                (verdict, marks::HISTORY_TRIMMED)
            }
            (Response::Error(error), _) => {
                return self.refused(error, trims.is_some(), history);
            }
            (response, _) => {
                let what = format!("a client that watches got an unexpected reply: {response:?}");
                (Err(Violation::new("answers-fit-their-questions", what)), marks::NO_CHANGE)
            }
        };
        history.judge(verdict);
        history.marks.add(mark, 1);
        true
    }

    /// Returns whether it stays at this node.
    fn refused(&mut self, error: &ErrorReply, is_trim: bool, history: &mut History) -> bool {
        if is_trim || error.code != ErrorCode::SnapshotTooOld {
            return false;
        }
        let verdict = history.model.changes.check_too_old(self.next, &error.message);
        history.judge(verdict);
        history.marks.add(marks::WATCH_TOO_OLD, 1);
        self.begin(&history.model.changes);
        true
    }
}

impl Clients for Watchers {
    fn next_at(&self) -> Nanos {
        let times = self.watchers.iter().map(|watcher| watcher.caller.next_at(self.stopped));
        times.min().unwrap_or(Nanos::MAX)
    }

    fn act(&mut self, port: &mut ClientPort) {
        let history = self.history.borrow();
        for watcher in &mut self.watchers {
            if watcher.caller.is_free(port) && !self.stopped {
                watcher.ask(port, &history.model.changes);
            }
        }
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut ClientPort) {
        for watcher in &mut self.watchers {
            let Some(trims) = watcher.caller.take(origin) else { continue };
            let mut history = self.history.borrow_mut();
            let pauses = !watcher.is_eager && watcher.caller.random.chance(1, 2);
            let pause = if pauses { watcher.caller.random.below(THINK_MS) } else { 0 };
            watcher.caller.resumes_at = port.now().plus(millis(pause));
            let stays = watcher.answered(trims, response, &mut history);
            if !stays || !watcher.is_eager && watcher.caller.random.chance(1, 5) {
                watcher.caller.leave(port);
            }
            if watcher.caller.random.chance(1, if watcher.is_eager { 100 } else { 12 }) {
                watcher.begin(&history.model.changes);
            }
        }
    }

    fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        self.watchers.iter_mut().for_each(|watcher| watcher.caller.closed(conn, port));
    }

    fn stop(&mut self) {
        self.stopped = true;
    }
}
