//! The Raft algorithm, as a state machine without I/O. Here a lone voter elects itself, and commits
//! an entry:
//!
//! ```
//! use beachdb_raft::base::{LogIndex, Membership, Nanos, NodeId, ReplicaId, Term};
//! use beachdb_raft::{Action, Config, Entry, Event, HardState, LogView, Raft, Role, Start};
//! use std::collections::VecDeque;
//!
//! struct Log(Vec<Entry>);
//!
//! impl LogView for Log {
//!     fn first_index(&self) -> LogIndex {
//!         LogIndex(1)
//!     }
//!     fn last(&self) -> (LogIndex, Term) {
//!         self.0.last().map_or((LogIndex::ZERO, Term::ZERO), |last| (last.index, last.term))
//!     }
//!     fn term(&self, index: LogIndex) -> Option<Term> {
//!         let Some(slot) = index.0.checked_sub(1) else { return Some(Term::ZERO) };
//!         Some(self.0.get(slot as usize)?.term)
//!     }
//!     fn entries(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Vec<Entry>> {
//!         let entries = self.0.get(lo.0 as usize - 1..hi.0 as usize)?;
//!         Some(beachdb_raft::take_entries(entries.iter(), max_bytes))
//!     }
//! }
//!
//! let me = ReplicaId { node: NodeId(1), incarnation: 0 };
//! let memberships = vec![(LogIndex::ZERO, Membership::of_voters([me]))];
//! let start = Start { hard_state: HardState::default(), applied: LogIndex::ZERO, memberships };
//! let mut log = Log(Vec::new());
//! let mut raft = Raft::new(&Config::new(me, 7), start, &log);
//!
//! let (mut events, mut committed) = (VecDeque::from([Event::Tick]), LogIndex::ZERO);
//! while let Some(event) = events.pop_front() {
//!     let mut actions = Vec::new();
//!     raft.step(Nanos::ZERO, event, &log, &mut actions);
//!     for action in actions {
//!         match action {
//!             // A real driver also stores the vote, truncates the log, and syncs first.
//!             Action::Persist(persist) => {
//!                 log.0.extend(persist.entries);
//!                 events.push_back(Event::Persisted(persist.io));
//!             }
//!             Action::RoleChange { role: Role::Leader, .. } => {
//!                 events.push_back(Event::Propose(vec!["sand".into()]));
//!             }
//!             Action::Apply { through } => committed = through,
//!             _ => {} // A driver with other replicas also sends messages.
//!         }
//!     }
//! }
//! assert_eq!(log.0[committed.0 as usize - 1].payload, "sand");
//! ```
//!
//! # Events and actions
//! [`Raft::step`] takes the time, one [`Event`], and a view of the log, and appends [`Action`]s. It
//! reads no clock and draws its random numbers from a seed, so the same events give the same
//! actions. A *driver* supplies the events and carries out the actions: the node is one driver, and
//! the test cluster another. "§n" is a section of the extended Raft paper (Ongaro and Ousterhout,
//! 2014), and "thesis n" a section of Ongaro's dissertation. "Pitfall n" is a class of bugs in
//! `docs/internals/bug-classes.md`.
//!
//! ```text
//!  Tick, Propose, Read ──►┌────────────┐──► Persist ───► RaftLog ──► Lane::Log ─► Persisted(io)
//!  Persisted(io) ────────►│ Raft::step │──► Send{after} ► when durable ─► the other replicas
//!  Message ──────────────►│            │──► Apply ─────► state machine
//!                         └────────────┘──► ReadReady ─► answer the waiting reads
//! ```
//!
//! # Roles
//! ```text
//!               no leader heard             a majority would       a majority voted, and
//!               for a timeout               vote for it            the own vote is durable
//!     ┌──────────┐ ─────────► ┌──────────────┐ ─────────► ┌───────────┐ ─────► ┌────────┐
//! ──► │ Follower │            │ PreCandidate │            │ Candidate │        │ Leader │
//!     └──────────┘ ◄───────── └──────────────┘ ◄───────── └───────────┘        └────────┘
//!      ▲   │  ▲    a leader, a higher term,    a timeout:    │    ▲                 │
//!      │   │  │    or a majority refuses       ask again     │    │                 │
//!      │   │  └──────────────────────────────────────────────┘    │                 │
//!      │   └──────────────────────────────────────────────────────┘                 │
//!      │      the leader hands over (TransferNow), or it is the only voter          │
//!      └────────────────────────────────────────────────────────────────────────────┘
//!         a higher term; no majority heard (check-quorum); removed;
//!         its disk hangs, and another can lead
//! ```
//! A candidate's votes count until its term ends. On slow disks they may come after its timeout,
//! when it is a follower or pre-candidate again.
//!
//! A replica without a vote (a learner, a removed replica, or one that waits to be added) stays a
//! follower. One exception: a replica whose removal may not be committed still campaigns, because
//! it may be the only one that can win (thesis 4.2.2).
//!
//! # Where to find what
//! | file | what | source |
//! |---|---|---|
//! | `core` | the state, dispatch, terms, persisting, committing | §5.1 |
//! | `election` | votes, pre-vote, stickiness, transfer | §5.2, §5.4.1, thesis 3.10, 4.2.3, 9.6 |
//! | `failover` | an election without the timeout, after the leader's process has died | |
//! | `tie_breakers` | voters with a long election timeout, which lead only if no other can | |
//! | `replication` | appends, the commit index, check-quorum | §5.3, §5.4.2, thesis 6.2, 10.2 |
//! | `announcing` | commits that no further entry carries to a follower | |
//! | `disks` | slow disks, and hung ones | |
//! | `progress` | one follower as its leader sees it | thesis 4.2.1, 10.2.1 |
//! | `reads` | ReadIndex, read lease, reads on followers | §8, thesis 6.4 |
//! | `membership` | one change at a time, learners first | §6, thesis 4 |
//! | `snapshot` | what raft has to do with them | §7 |
//! | `persisting` | what is on its way to the disk, and what it proves | thesis 10.2.1 |
//! | `context`, `timers`, `quorum`, `status`, `trace` | tools | |
//!
//! # Contract with the driver
//! - It carries out the actions in order, and finishes those of one step before the next step.
//! - It reports [`Event::Persisted`] in order, and only when the whole [`Persist`] is durable.
//! - It sends a message with `after` only when that write is durable, and drops it if the term has
//!   changed meanwhile. Messages may be lost, duplicated, delayed, and reordered.
//! - It applies entries in index order up to the newest [`Action::Apply`], and answers a read at
//!   [`Action::ReadReady`]'s index only when that index is applied.
//! - It answers every [`Action::Fetch`], sooner or later, with [`Event::Fetched`].
//! - Installing a snapshot, it resets the log and reports [`Event::SnapshotInstalled`] with no
//!   other event between. A snapshot at or below the newest [`Action::Apply`] is never installed.
//! - It gives [`Raft::new`] the last persisted hard state and memberships. The whole log is durable
//!   at that point, and `applied` never exceeds what was once committed. [`Config::seed`] differs
//!   in every run.
//! - After [`Action::Fatal`] it stops the process.
//!
//! # Invariants
//! - *Election safety* (§5.2): at most one leader in a term, because a vote is durable before it is
//!   sent (pitfall 2) and counts only from a voter of the membership in force. Two leaders are
//!   [`Action::Fatal`] (pitfall 7).
//! - *Leader append-only, log matching* (§5.3): a leader truncates nothing; a follower truncates
//!   only at an entry that conflicts (pitfall 8), and one at or below its commit index is
//!   [`Action::Fatal`].
//! - *Persist before counting.* A vote and a match index count only when their [`IoId`] completed.
//!   This applies to every replica, including the leader and a lone voter (pitfall 15). A
//!   completion proves only what is still in the log (pitfall 16).
//! - *Only the current term commits by counting* (§5.4.2, pitfall 1); older entries commit with it.
//! - *A message counts only for what it proves.* A follower commits only what the append verified
//!   (pitfall 9). A leader accepts only replies from its term and the follower's current session
//!   (pitfalls 10 and 11). A read is confirmed only by a round that began after it arrived
//!   (pitfall 33).
//! - *Reads and membership changes wait for a commit of the leader's own term* (pitfalls 29 and
//!   32).
//! - `handed out <= commit <= last`, `durable <= last`, on a leader `match < next`; `commit`,
//!   `term`, and `match` never go back. The first three are asserted at the end of every step.
//! - No input from a peer causes a panic: [`Message::check`] refuses numbers that could overflow.
//!
//! # Bounds
//! Uncommitted bytes are limited by [`Parameters::max_uncommitted_bytes`]. A proposal that does not
//! [fit](fits_uncommitted) is refused, not queued. Each follower has a window of appends and bytes
//! in flight. With two rounds of reads in flight, the next one waits for a reply or a short pause.
//! Only one transfer and one membership change run at a time. Persists in flight are bounded by
//! what the driver proposes, and by the window of the leader that sends the appends.
//!
//! # Deliberate divergences
//! - *A leader sends before its own sync* (thesis 10.2.1) and counts itself when it is done.
//!   Entries are nevertheless applied only when they are durable *here*, so that a state machine
//!   never has more than its log after a crash.
//! - *Stickiness is measured from the last message of a leader*, whatever other messages arrived
//!   since; read leases depend on it.
//! - *The death of the leader's process ends stickiness and the timeout*, except with read leases:
//!   see `failover`.
//! - *A read lease needs the answer of every voter*, not of a majority, and a committed membership:
//!   see `reads`.
//! - *After a transfer began there is no read lease for the rest of the term*: the successor's
//!   election bypasses stickiness, and `TransferNow` may reach it late.
//! - *A removed leader, and one whose disk hangs while another can lead* (pitfall 20), name a
//!   successor like a transfer does, instead of leaving everybody to a timeout. A replica whose
//!   disk hangs neither campaigns nor grants a pre-vote.
//! - *A replica whose vote is not durable yet* grants no pre-vote for a later term and begins none:
//!   that would cancel the election in which it votes, and on slow disks the next one as well.
//! - *A lone voter* does not wait for a timeout, and reads without a round, because no other
//!   replica could lead.
//! - *Heartbeats use `match`* as their previous index, not `next - 1`. The reply then never waits
//!   for a sync, so a slow disk delays neither reads nor check-quorum.
//! - *A part of a large entry counts as a heartbeat* ([`Event::PartArrived`]), because heartbeats
//!   wait until the entry has been sent. The follower keeps its leader, and informs it. This
//!   confirms neither a read nor a read lease. Sent bytes are no such sign for the leader: they may
//!   fill the buffers of a dead peer, or reach a peer whose replies do not arrive.
//! - *A non-member's request is answered*, as in the paper, because the receiver's membership may
//!   be outdated. A non-member receives only replies, and its own replies do not count.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

mod announcing;
mod api;
mod context;
mod core;
mod disks;
mod election;
mod failover;
mod log;
mod membership;
mod persisting;
mod progress;
mod quorum;
mod reads;
mod replication;
mod snapshot;
mod status;
#[cfg(test)]
mod testing;
mod tie_breakers;
mod timers;
mod trace;
mod types;

#[cfg(test)]
mod cluster_tests;

pub use self::core::Raft;
pub use api::{Action, Change, Config, Event, Parameters, ProposeError, Role, Start};
/// Ids, times, and memberships, which calls of this crate take.
pub use beachdb_base as base;
pub use beachdb_base::raft_message as message;
pub use log::{DurableGroup, LogOutcome, LogStats, LogView, ReadEntries, take_entries};
pub use message::{Entry, Message, ReadId};
pub use progress::ProgressState;
pub use replication::fits_uncommitted;
pub use status::{FollowerStatus, RaftStatus};
pub use trace::Trace;
pub use types::{HardState, IoId, Persist};
