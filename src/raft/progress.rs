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
//! *Probe*: one append at a time (at most one a heartbeat when nobody answers), to find where the
//! logs agree. *Replicate*: `next` runs ahead of the answers, within a window of messages and
//! bytes. *Snapshot*: nothing but heartbeats until the state machine's snapshot is installed.
//!
//! An append that has no answer may be lost, or the follower's disk is slow. An append without
//! entries that follows on it tells which: a follower that lacks the entries rejects it at once,
//! and one that has them accepts it when they are durable. So entries are sent again only when
//! they, or the connection, are known to be lost.
//!
//! A follower without room for entries drops them, and answers heartbeats. So after a loss one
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

/// Where a follower stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProgressState {
    /// Where the logs agree is being found out.
    Probe,
    /// Appends are streamed.
    Replicate,
    /// It waits for a snapshot.
    Snapshot,
}

impl ProgressState {
    /// The name in traces.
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

    /// Everything up to `matched` was accepted. When the newest of these appends was sent, if there
    /// is one.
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
#[derive(Clone, Copy, Debug)]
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
#[derive(Debug)]
pub(super) struct Progress {
    /// The replication session. Replies from other sessions are ignored.
    pub session: u64,
    pub state: ProgressState,
    /// The follower's log is durable and equal to the leader's up to this index.
    pub matched: LogIndex,
    /// The newest round when that became known: what is sent in later ones finds the follower with
    /// all of it.
    matched_in: u64,
    /// The first entry of the next append.
    pub next: LogIndex,
    /// The appends in flight.
    pub window: Window,
    /// When `matched` last moved on, or a part of an append arrived: such a stream is not lost,
    /// however long each answer takes.
    pub moved_at: Nanos,
    /// When the follower was last asked whether it has what was sent, and how often since it last
    /// answered: the next time takes longer.
    pub asked: (Nanos, u32),
    /// What it was asked for at a heartbeat, and the first entry that it lacked then.
    lacks: (LogIndex, LogIndex),
    /// How often entries were lost since `matched` last rose, and when the last of them were sent.
    lost: (u32, Nanos),
    /// How long the last answered append took: the way, and the follower's sync.
    append_ns: u64,
    /// The last append with entries was as large as they get: more are waiting behind it.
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
    pub catch_up: CatchUp,
}

impl Progress {
    /// A follower of which nothing is known: probed just before `next`, while the leader's log ends
    /// at `last`.
    pub fn new(session: u64, now: Nanos, next: LogIndex, last: LogIndex) -> Self {
        Self {
            session,
            state: ProgressState::Probe,
            matched: LogIndex::ZERO,
            matched_in: 0,
            next,
            window: Window::default(),
            moved_at: now,
            asked: (now, 0),
            lacks: (LogIndex::ZERO, LogIndex::ZERO),
            lost: (0, now),
            append_ns: 0,
            sent_full: false,
            paused: false,
            fetching: None,
            heard: now,
            round: 0,
            commit_sent: LogIndex::ZERO,
            catch_up: CatchUp::begin(now, last),
        }
    }

    /// Whether it answered within an election timeout.
    pub fn is_recent(&self, now: Nanos, timeout_ns: u64) -> bool {
        now.since(self.heard) < timeout_ns
    }

    /// Back to finding out, from behind what is known to match.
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

    /// On with streaming, after what was sent: that may be on its way to a slow disk, and is not
    /// sent again before the follower says that it has not got it.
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

    /// An answer came from the disk of the follower: everything up to `matched` is durable there.
    pub fn durable(&mut self, now: Nanos, matched: LogIndex) {
        if let Some(sent_at) = self.window.answered(matched) {
            self.append_ns = now.since(sent_at);
        }
    }

    /// How long the follower needs to make an append durable: as long as for the last one, or for
    /// one that it has not answered yet.
    pub fn append_ns(&self, now: Nanos) -> u64 {
        self.append_ns.max(self.window.oldest().map_or(0, |sent_at| now.since(sent_at)))
    }

    /// Whether entries may be sent now, if the window has room for them. After the first loss that
    /// is so at once.
    pub fn may_send(&self, now: Nanos, heartbeat_ns: u64) -> bool {
        let (times, sent_at) = self.lost;
        let pause_ns = match times {
            0 => return true,
            1 => 0,
            _ => Backoff::up_to_factor(heartbeat_ns, LOST_HEARTBEATS).delay_ns(times - 1),
        };
        self.window.messages() == 0 && now.since(sent_at) >= pause_ns
    }

    /// Whether it should be asked now if it has what was sent: it has said nothing of that for
    /// `patience_ns`, and longer each time.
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

    /// What it says that it lacks is lost.
    pub const fn believe_next_rejection(&mut self) {
        self.lacks = (LogIndex::ZERO, LogIndex::ZERO);
        self.asked.1 = 0;
    }

    /// Whether what it lacks may still be on its way: the question, which is small, overtakes
    /// entries that wait for a slow link. Those that are lost are lacking at the next heartbeat,
    /// too.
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

    /// It accepted everything up to `matched`; `round` is the newest one. Returns whether that was
    /// news.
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

    /// Whether a rejection at `prev` is about what is being asked now, and not an answer to
    /// something older (pitfall 10).
    pub fn rejection_is_current(&self, prev: LogIndex) -> bool {
        match self.state {
            ProgressState::Probe => prev.next() == self.next && prev > self.matched,
            ProgressState::Replicate => prev > self.matched,
            ProgressState::Snapshot => false,
        }
    }

    /// Whether a rejection at `prev` of what was sent in `round` shows that the follower has lost
    /// entries that it had acknowledged as durable: they were known to be there before that round
    /// began.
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
