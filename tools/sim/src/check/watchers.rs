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

use super::changes::{ChangeLog, KeyRange};
use super::history::History;
use super::users::{KEYS, key, millis};
use super::{holders, marks};
use crate::hooks::{ClientPort, Clients, Setup, Violation};
use beachdb_base::change::ChangeKind;
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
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
/// How long after the request's deadline a client waits for an answer.
const PATIENCE_MS: u64 = 300;
/// One of this many requests trims the history.
const TRIMS_ONE_IN: u64 = 60;

/// The simulated clients that watch keys.
pub struct Watchers {
    history: Rc<RefCell<History>>,
    watchers: Vec<Watcher>,
    stopped: bool,
}

struct Watcher {
    random: SimRandom,
    range: KeyRange,
    /// The first number whose changes it does not know; 0: it begins with the next change.
    next: SequenceNumber,
    /// It asks again at once, at the same node, and waits briefly. Only then do a change and the
    /// end of a wait often meet in one turn.
    is_eager: bool,
    conn: Option<u64>,
    last_request: u64,
    asked: Option<Asked>,
    /// When it sends the next request.
    at: Nanos,
}

/// A request without an answer.
struct Asked {
    origin: Origin,
    /// When its client stops waiting.
    until: Nanos,
    /// It trims the history; `None`: it watches.
    trims: Option<SequenceNumber>,
}

impl Watchers {
    /// For one run.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let mut random = SimRandom::new(setup.seed ^ 0x0a_7c_4e_55);
        let watchers = (0..if setup.history { WATCHERS } else { 0 }).map(|_| Watcher {
            random: random.fork(),
            range: KeyRange { start: Bytes::new(), end: Bytes::new() },
            next: SequenceNumber::ZERO,
            is_eager: false,
            conn: None,
            last_request: 0,
            asked: None,
            at: Nanos(millis(1 + random.below(5_000))),
        });
        Self { watchers: watchers.collect(), history, stopped: false }
    }
}

impl Watcher {
    /// Begins another watch.
    fn begin(&mut self, changes: &ChangeLog) {
        let random = &mut self.random;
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

    fn ask(&mut self, port: &mut dyn ClientPort, changes: &ChangeLog) {
        let slot = self.random.below(port.nodes() as u64) as usize;
        let conn = *self.conn.get_or_insert_with(|| port.connect(slot));
        self.last_request += 1;
        let deadline_ms = 100 + self.random.below(1_900) as u32;
        let trims = match changes.floor() {
            Some(floor) if !self.is_eager && self.random.chance(1, TRIMS_ONE_IN) => {
                self.choose_floor(changes, floor)
            }
            _ => None,
        };
        let waits = if self.is_eager { [2, 5, 10, 20] } else { [0, 5, 50, 3_000] };
        let wait_ms = waits[self.random.below(4) as usize];
        let request = match trims {
            Some(seq) => Request::Admin(AdminRequest::TrimHistory(seq)),
            None => Request::Watch {
                from: self.next,
                wait_ms,
                max_bytes: [0, 1, 300][self.random.below(3) as usize],
                start: &self.range.start,
                end: &self.range.end,
            },
        };
        port.send(conn, self.last_request, &request, deadline_ms);
        let patience = u64::from(wait_ms) + u64::from(deadline_ms) + PATIENCE_MS;
        let origin = Origin { conn, request_id: self.last_request };
        self.asked = Some(Asked { origin, until: port.now().plus(millis(patience)), trims });
    }

    /// Mostly the number of a delete, because a tombstone at the floor must stay.
    fn choose_floor(
        &mut self,
        changes: &ChangeLog,
        floor: SequenceNumber,
    ) -> Option<SequenceNumber> {
        let recent = changes.since(floor.next());
        let from = self.random.below(recent.len().max(1) as u64) as usize;
        let deletes = |kind: &ChangeKind| !matches!(kind, ChangeKind::Put { .. });
        let rest = recent.get(from..)?;
        rest.iter().find(|change| deletes(&change.kind)).or(rest.first()).map(|change| change.seq)
    }

    /// The next request goes to any node, soon.
    fn leave(&mut self, port: &mut dyn ClientPort) {
        if let Some(conn) = self.conn.take() {
            port.close(conn);
        }
        self.asked = None;
        self.at = port.now().plus(millis(20 + self.random.below(200)));
    }

    fn answered(&mut self, asked: &Asked, response: &Response, history: &mut History) -> bool {
        let changes = &history.model.changes;
        let (verdict, mark) = match (response, asked.trims) {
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
                let verdict = if floor >= Some(seq) {
                    Ok(())
                } else {
                    let what =
                        format!("a trim to {seq} was acknowledged, but the floor is {floor:?}");
                    Err(Violation::new("history-is-trimmed", what))
                };
                (verdict, marks::HISTORY_TRIMMED)
            }
            (Response::Error(error), trims) => {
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
        let at = |watcher: &Watcher| match &watcher.asked {
            Some(asked) => asked.until,
            None if self.stopped => Nanos::MAX,
            None => watcher.at,
        };
        self.watchers.iter().map(at).min().unwrap_or(Nanos::MAX)
    }

    fn act(&mut self, port: &mut dyn ClientPort) {
        let history = self.history.borrow();
        let now = port.now();
        for watcher in &mut self.watchers {
            match &watcher.asked {
                Some(asked) if asked.until <= now => watcher.leave(port),
                None if watcher.at <= now && !self.stopped => {
                    watcher.ask(port, &history.model.changes);
                }
                _ => {}
            }
        }
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut dyn ClientPort) {
        let is_asked = |asked: &mut Asked| asked.origin == origin;
        for watcher in &mut self.watchers {
            let Some(asked) = watcher.asked.take_if(is_asked) else { continue };
            let mut history = self.history.borrow_mut();
            let pauses = !watcher.is_eager && watcher.random.chance(1, 2);
            let pause = if pauses { watcher.random.below(THINK_MS) } else { 0 };
            watcher.at = port.now().plus(millis(pause));
            let stays = watcher.answered(&asked, response, &mut history);
            if !stays || !watcher.is_eager && watcher.random.chance(1, 5) {
                watcher.leave(port);
            }
            if watcher.random.chance(1, if watcher.is_eager { 100 } else { 12 }) {
                watcher.begin(&history.model.changes);
            }
        }
    }

    fn closed(&mut self, conn: u64, port: &mut dyn ClientPort) {
        for watcher in self.watchers.iter_mut().filter(|watcher| watcher.conn == Some(conn)) {
            watcher.leave(port);
        }
    }

    fn stop(&mut self) {
        self.stopped = true;
    }

    fn acknowledged(&self) -> u64 {
        0
    }

    fn written(&self) -> LogIndex {
        LogIndex::ZERO
    }
}
