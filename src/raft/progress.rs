//! [`Progress`]: what a leader knows of one follower.
//!
//! ```text
//!            accepted up to next - 1                  entries below the log's first
//!   ┌───────┐ ──────────────────────► ┌───────────┐ ─────────────────────────────► ┌──────────┐
//!   │ Probe │                         │ Replicate │                                │ Snapshot │
//!   └───────┘ ◄────────────────────── └───────────┘                                └──────────┘
//!     ▲   │    rejected, or unreachable                                              │   ▲
//!     └───┼──────────────────────────────────────────────────────────────────────────┘   │
//!         │            installed, or given up                                            │
//!         └──────────────────────────────────────────────────────────────────────────────┘
//!                      the entries it needs are not in the log any more
//! ```
//! - *Probe*: the leader sends one append at a time to find where the logs agree. Without replies,
//!   it sends at most one per heartbeat.
//! - *Replicate*: `next` runs ahead of the replies, within a window of messages and bytes.
//! - *Snapshot*: the leader sends no entries, only heartbeats, until a snapshot is installed.
//!
//! A missing reply means either a lost append or a slow disk. To find out which, the leader sends a
//! probe: an empty append that follows the entries in question. A follower that lacks them rejects
//! it at once, and one that has them accepts it when they are durable. So entries are sent again
//! only when they, or the connection, are known to be lost.
//!
//! A follower that cannot store entries drops them, and answers heartbeats. So after a loss one
//! append is sent at a time until `match` rises, and each further loss doubles the time to the next
//! one.
//!
//! Invariants: `match < next`, and `match` never goes back within a session (pitfall 10); answers
//! of another session change nothing (pitfall 11). A follower that has lost what it acknowledged
//! gets a new session.

use beachdb_base::backoff::Backoff;
use beachdb_base::{LogIndex, Nanos};
use std::collections::VecDeque;

/// A silent follower is asked less and less often. The wait grows by at most this factor.
const ASKED_FACTOR: u64 = 4;
/// Entries that were lost more than once wait for at most this many heartbeats.
const LOST_HEARTBEATS: u64 = 8;

/// How a leader currently replicates to a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ProgressState {
    /// The leader is searching for the point where the logs agree.
    #[default]
    Probe,
    /// Appends are streamed.
    Replicate,
    /// It waits for a snapshot.
    Snapshot,
}

impl ProgressState {
    /// The name in STATUS.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::Replicate => "replicate",
            Self::Snapshot => "snapshot",
        }
    }
}

/// The appends with entries that were sent and not answered.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// (last index, payload bytes, when sent), oldest first.
    sent: VecDeque<(LogIndex, usize, Nanos)>,
    bytes: usize,
}

impl Window {
    pub fn push(&mut self, last: LogIndex, bytes: usize, now: Nanos) {
        self.sent.push_back((last, bytes, now));
        self.bytes += bytes;
    }

    /// Removes the appends up to `matched`, and returns when the newest of them was sent.
    pub fn answered(&mut self, matched: LogIndex) -> Option<Nanos> {
        let mut newest = None;
        while let Some((_, bytes, at)) = self.sent.pop_front_if(|(last, ..)| *last <= matched) {
            self.bytes -= bytes;
            newest = Some(at);
        }
        newest
    }

    pub fn clear(&mut self) {
        self.sent.clear();
        self.bytes = 0;
    }

    pub fn messages(&self) -> usize {
        self.sent.len()
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// When the oldest unanswered one was sent.
    pub fn oldest(&self) -> Option<Nanos> {
        self.sent.front().map(|(.., at)| *at)
    }

    /// When the newest one was sent.
    pub fn newest(&self) -> Option<Nanos> {
        self.sent.back().map(|(.., at)| *at)
    }

    /// The last entry of the newest one.
    pub fn last(&self) -> Option<LogIndex> {
        self.sent.back().map(|(last, ..)| *last)
    }
}

/// The catching up of a learner in rounds (§4.2.1 of the thesis): a round ends when the learner has
/// what the leader had when the round began. A learner whose last round was shorter than an
/// election timeout may be promoted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CatchUp {
    target: LogIndex,
    began: Nanos,
    fast: bool,
}

impl CatchUp {
    pub const fn begin(now: Nanos, last: LogIndex) -> Self {
        Self { target: last, began: now, fast: false }
    }

    /// The learner has everything up to `matched`; the leader's log ends at `last`.
    pub fn reached(&mut self, now: Nanos, matched: LogIndex, last: LogIndex, timeout_ns: u64) {
        if matched >= self.target {
            let fast = now.since(self.began) < timeout_ns;
            *self = Self { target: last, began: now, fast };
        }
    }

    /// Whether the last round was short, and the present one still is.
    pub fn caught_up(&self, now: Nanos, timeout_ns: u64) -> bool {
        self.fast && now.since(self.began) < timeout_ns
    }
}

/// The leader's view of the replication to one follower.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The replication session. Replies from other sessions are ignored.
    pub session: u64,
    pub state: ProgressState,
    /// The follower's log is durable and equal to the leader's up to this index.
    pub matched: LogIndex,
    /// The newest round at the time when `matched` last rose. A message of a later round must find
    /// all those entries on the follower.
    matched_in: u64,
    /// The first entry of the next append.
    pub next: LogIndex,
    /// The appends in flight.
    pub window: Window,
    /// When `matched` last rose, or a part of an append arrived. A stream that makes progress is
    /// not lost, however long each reply takes.
    pub moved_at: Nanos,
    /// When the follower was last probed for unacknowledged entries, and the number of probes since
    /// it last replied. Each probe lengthens the wait for the next.
    pub asked: (Nanos, u32),
    /// The index that was probed at a heartbeat, and the first entry that the follower then lacked.
    lacks: (LogIndex, LogIndex),
    /// How often entries were lost since `matched` last rose, and when the last of them were sent.
    lost: (u32, Nanos),
    /// How long the last acknowledged append took, including the network and the follower's sync.
    append_ns: u64,
    /// The last append with entries had at least half the maximum size, so more probably wait.
    pub sent_full: bool,
    /// Nothing is sent before the next heartbeat or answer: a probe is out, or the last try failed.
    pub paused: bool,
    /// The first entry of a fetch in progress.
    pub fetching: Option<LogIndex>,
    /// When it last answered, in this term and session.
    pub heard: Nanos,
    /// The newest round it answered.
    pub round: u64,
    /// The highest commit index it was sent.
    pub commit_sent: LogIndex,
    /// Whether the leader may hold its [announcements](super::announcing) for this follower.
    pub is_idle: bool,
    /// When the announcement that the leader holds is due.
    pub held_until: Option<Nanos>,
    pub catch_up: CatchUp,
}

impl Progress {
    /// Creates the progress of a follower whose log is unknown. The first probe is for the entry
    /// before `next`. The leader's log ends at `last`.
    pub fn new(session: u64, now: Nanos, next: LogIndex, last: LogIndex) -> Self {
        Self {
            session,
            state: ProgressState::Probe,
            next,
            moved_at: now,
            asked: (now, 0),
            lost: (0, now),
            heard: now,
            catch_up: CatchUp::begin(now, last),
            ..Self::default()
        }
    }

    /// Whether it answered within an election timeout.
    pub fn is_recent(&self, now: Nanos, timeout_ns: u64) -> bool {
        now.since(self.heard) < timeout_ns
    }

    /// Returns to probing at `next`, or just after the match index if that is later.
    pub fn probe(&mut self, next: LogIndex) {
        if self.state == ProgressState::Replicate
            && let Some(sent_at) = self.window.newest()
        {
            self.lost = (self.lost.0.saturating_add(1), sent_at);
        }
        self.state = ProgressState::Probe;
        self.lacks = (LogIndex::ZERO, LogIndex::ZERO);
        self.next = next.max(self.matched.next());
        self.window.clear();
        self.paused = false;
        self.fetching = None;
    }

    /// Resumes streaming after the entries in flight. They may be waiting for a slow disk, so they
    /// are sent again only if the follower reports them missing.
    pub fn replicate(&mut self) {
        self.state = ProgressState::Replicate;
        self.next = self.window.last().unwrap_or_default().max(self.matched).next();
        self.paused = false;
        self.fetching = None;
    }

    /// Waits for a snapshot.
    pub fn snapshot(&mut self) {
        self.state = ProgressState::Snapshot;
        self.window.clear();
        self.paused = false;
        self.fetching = None;
    }

    /// Removes the appends that are durable up to `matched` from the window, and records how long
    /// the newest one took.
    pub fn durable(&mut self, now: Nanos, matched: LogIndex) {
        if let Some(sent_at) = self.window.answered(matched) {
            self.append_ns = now.since(sent_at);
        }
    }

    /// How long the follower needs to make an append durable: the latency of the last one, or the
    /// age of the oldest unacknowledged one if that is greater.
    pub fn append_ns(&self, now: Nanos) -> u64 {
        self.append_ns.max(self.window.oldest().map_or(0, |sent_at| now.since(sent_at)))
    }

    /// Whether the backoff after lost appends allows another one. The first loss causes no delay.
    pub fn may_send(&self, now: Nanos, heartbeat_ns: u64) -> bool {
        let (times, sent_at) = self.lost;
        let pause_ns = match times {
            0 => return true,
            1 => 0,
            _ => Backoff::up_to_factor(heartbeat_ns, LOST_HEARTBEATS).delay_ns(times - 1),
        };
        self.window.messages() == 0 && now.since(sent_at) >= pause_ns
    }

    /// Whether a probe is due, because the follower has acknowledged nothing for `patience_ns`. If
    /// so, records the probe, which lengthens the next wait.
    pub fn is_to_be_asked(&mut self, now: Nanos, patience_ns: u64) -> bool {
        let (asked_at, times) = self.asked;
        let patience_ns = Backoff::up_to_factor(patience_ns, ASKED_FACTOR).delay_ns(times);
        let since = self.window.oldest().map(|at| at.max(self.moved_at).max(asked_at));
        let due = self.state == ProgressState::Replicate
            && since.is_some_and(|at| now.since(at) >= patience_ns);
        if due {
            self.asked = (now, times.saturating_add(1));
            self.lacks.0 = self.next.prev();
        }
        due
    }

    /// Makes the next rejection count as a loss, without a second probe.
    pub const fn believe_next_rejection(&mut self) {
        self.lacks = (LogIndex::ZERO, LogIndex::ZERO);
        self.asked.1 = 0;
    }

    /// Whether the entries that the follower lacks may still be in transit, because a small probe
    /// can overtake them on a slow link. They count as lost if they are still missing at the next
    /// heartbeat.
    pub fn may_be_on_its_way(&mut self, prev: LogIndex, first: LogIndex) -> bool {
        let is_answer = self.state == ProgressState::Replicate && self.lacks.0 == prev;
        if !is_answer || self.lacks.1 == first {
            return false;
        }
        self.lacks.1 = first;
        self.asked.0 = Nanos::ZERO;
        self.asked.1 = 0;
        true
    }

    /// Records an acknowledgement up to `matched`; `round` is the leader's newest round. Returns
    /// whether the match index rose.
    pub fn accepted(&mut self, matched: LogIndex, round: u64) -> bool {
        self.window.answered(matched);
        let news = matched > self.matched;
        if news {
            self.asked.1 = 0;
            self.lost.0 = 0;
            self.matched_in = round;
        }
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        news
    }

    /// Whether a rejection at `prev` belongs to a current append, not a stale one (pitfall 10).
    pub fn rejection_is_current(&self, prev: LogIndex) -> bool {
        match self.state {
            ProgressState::Probe => prev.next() == self.next && prev > self.matched,
            ProgressState::Replicate => prev > self.matched,
            ProgressState::Snapshot => false,
        }
    }

    /// Whether a rejection at `prev` shows that the follower has lost durable entries. It does if
    /// they were acknowledged before `round`, the round of the rejected append, began.
    pub fn has_lost(&self, prev: LogIndex, round: u64) -> bool {
        self.state != ProgressState::Snapshot && prev <= self.matched && round > self.matched_in
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(matched: u64, next: u64, state: ProgressState) -> Progress {
        let mut progress = Progress::new(1, Nanos(0), LogIndex(next), LogIndex(next - 1));
        progress.matched = LogIndex(matched);
        progress.state = state;
        progress
    }

    #[test]
    fn pitfall_10_next_stays_above_match_and_match_never_goes_back() {
        let mut progress = at(5, 9, ProgressState::Replicate);
        assert!(!progress.accepted(LogIndex(4), 1), "an old answer");
        assert_eq!((progress.matched, progress.next), (LogIndex(5), LogIndex(9)));
        progress.probe(LogIndex(2));
        assert_eq!(progress.next, LogIndex(6));
        assert!(progress.accepted(LogIndex(8), 1));
        assert_eq!((progress.matched, progress.next), (LogIndex(8), LogIndex(9)));
        assert!(!progress.accepted(LogIndex(8), 2), "the same again is no news");
        assert!(!progress.has_lost(LogIndex(8), 1), "it may have been on its way");
        assert!(progress.has_lost(LogIndex(8), 2));
    }

    #[test]
    fn pitfall_10_stale_rejections_are_told() {
        let probe = at(0, 9, ProgressState::Probe);
        assert!(probe.rejection_is_current(LogIndex(8)));
        assert!(!probe.rejection_is_current(LogIndex(7)));
        assert!(!probe.rejection_is_current(LogIndex(9)));
        let end = at(8, 9, ProgressState::Probe);
        assert!(!end.rejection_is_current(LogIndex(8)), "what matches is not rejected");
        let stream = at(5, 9, ProgressState::Replicate);
        assert!(stream.rejection_is_current(LogIndex(6)));
        assert!(!stream.rejection_is_current(LogIndex(5)));
        assert!(!at(0, 9, ProgressState::Snapshot).rejection_is_current(LogIndex(8)));
    }

    #[test]
    fn the_window_counts_messages_and_bytes_until_they_are_answered() {
        let mut window = Window::default();
        window.push(LogIndex(3), 10, Nanos(1));
        window.push(LogIndex(5), 20, Nanos(2));
        window.answered(LogIndex(4));
        assert_eq!((window.messages(), window.bytes(), window.oldest()), (1, 20, Some(Nanos(2))));
        window.answered(LogIndex(5));
        assert_eq!((window.messages(), window.bytes(), window.oldest()), (0, 0, None));
        window.push(LogIndex(6), 30, Nanos(3));
        window.clear();
        assert_eq!((window.messages(), window.bytes()), (0, 0), "what is lost counts no more");
    }

    #[test]
    fn a_learner_has_caught_up_when_its_last_round_was_short() {
        let mut catch_up = CatchUp::begin(Nanos(0), LogIndex(100));
        assert!(!catch_up.caught_up(Nanos(1), 10));
        catch_up.reached(Nanos(5), LogIndex(60), LogIndex(120), 10);
        assert!(!catch_up.caught_up(Nanos(5), 10), "the first round goes to 100");
        catch_up.reached(Nanos(50), LogIndex(100), LogIndex(120), 10);
        assert!(!catch_up.caught_up(Nanos(50), 10), "it was slow");
        catch_up.reached(Nanos(55), LogIndex(120), LogIndex(121), 10);
        assert!(catch_up.caught_up(Nanos(55), 10));
        assert!(!catch_up.caught_up(Nanos(65), 10), "the round after it has lasted too long");
        catch_up.reached(Nanos(65), LogIndex(121), LogIndex(121), 10);
        assert!(!catch_up.caught_up(Nanos(65), 10), "as long as the timeout is too long");
    }
}
