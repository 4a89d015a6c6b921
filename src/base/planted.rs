//! Planted bugs: deliberate mistakes that test the simulator.
//!
//! A simulation that passes means little unless it would fail on broken code. So the real code
//! contains one-line bugs of known kinds, such as acknowledging an entry before it is synced. The
//! simulator enables one at a time and must find it. A missed bug shows a gap in the simulator.
//!
//! A bug is written as `if beachdb_base::planted!(Name) { wrong } else { right }`. In a normal
//! build, `planted!` is the constant `false`, so the compiler removes the bug and nothing is
//! decided at run time. A build with `RUSTFLAGS='--cfg beach_planted'` contains all bugs, disabled,
//! and `select` enables one of them on one thread. This is not a Cargo feature, because Cargo
//! unifies features: one dependent crate could switch it on for all others.
//!
//! # Invariants
//! - Without the cfg, [`is`] is a `const fn` that returns `false`. A compile-time assertion below
//!   proves it.
//! - `beachd` cannot be built with the cfg (see its `main.rs`); `beach-sim` runs the real nodes
//!   that have a bug. Every binary with planted bugs contains `MARKER`, and `tests/planted.rs`
//!   checks that `beachd` does not.
//! - Every bug listed here is planted somewhere (`tests/planted.rs`).
//! - The selection is per thread. A simulation runs its nodes and their jobs on one thread, so
//!   several runs in one process do not disturb each other. A real node has several threads, and
//!   uses `select_everywhere`.
//!
//! # To add a bug
//! 1. Add its name and what it does wrong to the list below, and plant it with
//!    `beachdb_base::planted!(Name)`. A bug is one expression. It has no statements, state, or
//!    function of its own, so that the code around it reads as if it were not there.
//! 2. Run `bash scripts/planted.sh --only Name`. If no seed finds the bug, the simulator lacks
//!    either a rule that detects it or a fault that triggers it.
//! 3. Name the faults that show it to clients, or why they cannot see it, in
//!    `tests/cluster_history/planted.rs`.
//!
//! `tools/sim/src/planted/seeds.txt` has a seed for each bug. Which seed finds a bug changes with
//! the server and the simulator, so `bash scripts/planted.sh --store` renews the file.
//!
//! Unit tests with `planted` in their names find some of the bugs without the simulator:
//! `bash scripts/planted.sh --unit`.

macro_rules! bugs {
    ($($name:ident: $what:literal,)*) => {
        /// A planted bug, by name.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Bug {
            $(#[doc = $what] $name,)*
        }

        impl Bug {
            /// All planted bugs.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Its name, as in `beachdb_base::planted!(Name)` and `beach-sim planted --only Name`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// What the bug does wrong.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self { $(Self::$name => $what,)* }
            }
        }
    };
}

bugs! {
    CommitOldTermByCount: "the leader commits an entry of an older term by counting replicas (paper 5.4.2, Figure 8)",
    EvenQuorum: "half of an even number of voters is a majority",
    LeaderCountsUnsynced: "the leader counts itself for entries that it has not synced",
    CommitUnverified: "a follower commits up to the end of its log, not to what the append verified",
    CommitOnAppend: "a follower commits what it appended, whatever the leader's commit index is",
    AckBeforeSync: "a follower acknowledges entries before its sync completed",
    SpeakBeforeSync: "votes and replies are sent before the term and the vote are durable",
    VoteNotPersisted: "a vote for another replica is not written to the log",
    VoteTwice: "a second candidate of the same term gets the vote as well",
    LongerLogWins: "logs are compared by length, not by the term of the last entry first",
    NoPreVote: "a follower campaigns without a pre-vote",
    LeadsWithHungDisk: "a leader whose sync hangs continues to lead",
    SlowDisksDepose: "a leader whose sync takes an election timeout steps down, although all disks are as slow",
    TruncateAlways: "entries that are already in the log are truncated with all later ones, and written again",
    ApplyBeforeDurable: "a node applies a committed entry before it has synced that entry",
    AnyAnswerConfirms: "a reply to an old round of heartbeats confirms the reads of the newest round",
    ReadBeforeOwnCommit: "a new leader answers reads before it committed an entry of its own term",
    ReadUnconfirmed: "the leader answers reads without asking a majority",
    LeaseAfterTransfer: "a leader that began a transfer still reads by its lease",
    FailoverIgnoresLease: "a follower with read leases votes at once when its leader refuses connections",
    LearnersCount: "learners count as voters",
    ChangeBeforeOwnCommit: "a new leader changes the membership before it committed an entry of its own term",
    TwoChangesAtOnce: "a membership change begins while another is not committed",
    ChangeSurvivesTruncation: "a membership remains in force after its entry was truncated",
    MembershipNotInstalled: "an installed snapshot leaves the old membership in force",
    OldWriteProvesNew: "the completion of an old write acknowledges newer entries at the same indexes (ABA)",
    FollowerReadsAlone: "a follower answers reads by its own commit index",
    ReadBeforeApplied: "a read does not wait until its index is applied",
    OutboxIgnoresGates: "messages are sent before the sync that they must wait for",
    OrphanTakesAnyEntry: "a deposed leader answers a write with the outcome of whatever entry is applied at its index",
    ProposalOfOldTerm: "a leader appends the writes that a follower proposed in an earlier term",
    ProposesAgainEarly: "a node proposes its undecided writes again as soon as it knows of a later term",
    ExpiredSaysNotApplied: "a write whose deadline passed after it was proposed is reported as not applied",
    SessionsNotInstalled: "an installed snapshot brings no sessions",
    DuplicateApplied: "a retry that the session remembers is applied again",
    EvictedApplied: "a write that its session refuses is applied",
    ConditionAtPropose: "a condition overlooks the write just before it, as if it were judged when it was proposed",
    ConditionIgnoresTables: "a condition treats a key as absent if it is only in sstables",
    BranchAtPropose: "a transaction is judged by the state before the last change, as it might have been when it was proposed",
    CompareSeesOwnChanges: "a compare in a nested transaction sees the changes of the operations before it",
    ReadAheadIgnoresWrites: "a key that is read ahead for a condition keeps the version that was read, whatever was applied meanwhile",
    FailureForgotten: "a session does not remember that a condition failed: a retry is judged again",
    EvictsTheWrongSession: "the most recently used session is evicted to make room for a new one",
    RefusesARegisteredSession: "some writes are refused as if their session did not exist",
    TrimsOneTooMany: "a session also forgets the first outcome that its client has not acknowledged",
    ReleaseAboveFlushed: "the log is released up to what is applied, not to what is flushed",
    LogNotSynced: "a group of log records is written but not synced",
    SegmentDirNotSynced: "the directory is not synced after a new log segment got its name",
    StateNotCarried: "a new log segment does not begin with hard state, baseline, and membership",
    RecoveryTrustsCache: "recovery does not sync what it copies from above the watermark",
    DamageIsCut: "damage in the synced part of the log, below the watermark, is cut off like a torn tail",
    CutLogOpens: "a log whose newest file was cut short opens, as if its last write were torn",
    TruncationNotLogged: "the truncation of a suffix is not written to the log",
    ResetLosesHardState: "the reset of the log forgets term and vote",
    TableNotSynced: "the manifest names an sstable that was not synced",
    TableDirNotSynced: "the directory is not synced after an sstable was written",
    InstallNotSynced: "the sstables of an installed snapshot are not synced",
    FlushClaimsTooMuch: "a flush records everything applied, not what its memtable holds",
    TombstonesDropped: "a flush leaves tombstones out although older sstables hold their keys",
    TombstoneDroppedEarly: "a compaction leaves tombstones out although a deeper level holds their keys",
    InputsRemovedEarly: "a compaction removes its inputs before the edit that replaces them is durable",
    HorizonIsFloor: "flushes and compactions drop what is hidden at the history floor, not just below it",
    SequenceNumberSplit: "a list of changes ends between two changes with the same sequence number",
    CompactionIgnoresPins: "a compaction drops versions that a pinned snapshot sees",
    OldestReadableNotRaised: "versions are dropped, but reads that need them are still accepted",
    ScanSeesNewer: "the pages of a scan see writes after its snapshot",
    TornScan: "a scan's snapshot ends one operation early, within a batch",
    TornBatch: "the rest of a batch is lost when the memtable is full",
    FormsBesideOthers: "the node with the lowest number forms a cluster although a connected node already belongs to \
        one",
    ClusterNotPersisted: "the uid of the cluster that a node joins is not written to the log",
    HearsOtherClusters: "a message of another cluster is accepted like one of this cluster",
    BeginByRecovered: "a node with a recovered cluster makes blank nodes start the old one",
    BlockEdgeSkipped: "an iterator skips an entry when it moves from one block of an sstable to another",
    CheckpointDirNotSynced: "a checkpoint's directory is not synced before it gets its name",
    CheckpointMissesFlush: "a checkpoint lacks the sstable of the newest flush",
    RangeDeleteIgnoresSnapshot: "a range delete hides values from readers of older snapshots",
    RangeDeleteTakesItsEnd: "a range delete hides the key at its end as well",
    RangeDeleteForgottenEarly: "a range delete is forgotten when it is flushed, although sstables contain entries that \
        it hides",
    SequenceGap: "a sequence number is skipped when a memtable is full: replicas differ",
    WrongBeforeApplied: "a token is reported as wrong while the entry that added its user is not applied yet",
    UserOfPreviousCall: "a call of etcd's API runs as the user of an earlier call on its connection",
    StaleReadsLookNew: "a stale read is reported as recent, however old it is",
    FloorNotInstalled: "an installed snapshot brings no history floor",
    ChangesLostAfterJob: "a watch that found nothing in the sstables continues at the present, not where its search ended",
    ProgressOvertakesChange: "a watch whose time ends reports that there was no change, although one was just applied",
    RowTakesRevision: "an entry that changes only internal rows, such as a lease renewal, takes a sequence number",
    HistoryBeginsLate: "a new cluster keeps no history before its first watch, transaction, or lease",
    HalfATxn: "a transaction whose later operation is refused keeps its earlier changes",
    SharedRangeDeleteLost: "of the range deletes that share a sequence number, only the first one hides keys",
    NestedPutTwice: "a nested transaction may put a key that the one around it puts",
    RenewalAckedEarly: "the renewal of a lease is acknowledged when the leader receives it, before its entry is committed",
    LeaseEndsByOwnClock: "a node expires leases by its own clock, not by the clock in the log",
    LeaseEndDeletesMovedKey: "the end of a lease deletes a key that was put again with another lease, or without one",
    KeepsLogForNobody: "a leader keeps the log that slow followers needed until its next flush",
    NeedsRoomForGarbage: "a compaction needs room for all of its input, even if nearly all of it is hidden",
    HeaderHasLastRevision: "the header of a write through etcd's API has the last applied revision, not the write's own",
    LockSkipsQueue: "etcd's Lock returns although an older key is in the queue",
    SnapshotDuringSplit: "a snapshot of the parent from after a split is installed while the child is being created",
    RemovedReplicaRecreated: "the replay of a split creates a removed replica again",
    UnlistedReplicaSplits: "a replica that joined the parent after a split also creates a replica of the child",
    ChildStartLost: "a split is applied, and the child is not started",
    RangeDeletedFirst: "the transferred range is deleted in a flush before the one that records the split",
    ChildOverwritten: "the replay of a split replaces an existing replica of the child, and its vote",
    ChildFromLaterState: "apply does not wait for a split, so the child contains later entries of the parent",
    RangeCheckedAtAdmissionOnly: "a write that was admitted before a split is applied after it, outside the range",
    ReadCheckedOnArrival: "a read that waits for its read index during a split is answered by the former owner",
    SessionsNotCopied: "a child forgets the outcomes of its parent's sessions, so a retry is applied again",
    OldMapWins: "a map of regions keeps the last range that it received, not the one with the highest epoch",
    SessionIdReused: "two regions issue the same session id",
    FixedRevisionJump: "each restore skips the same number of revisions, so a second restore repeats those of the first",
    SessionIdsRepeat: "a restored cluster issues the session ids of lost entries again",
    MissesWritableEdge: "the loop never sends the rest of a reply that the socket did not take at once",
    FullReadEmptiesSocket: "a read that fills its buffer counts as the last one, so the other bytes wait for a later event",
    BatchSendsTwice: "the bytes that a batch has sent stay in the output, and are sent again",
    OutputIsUnbounded: "the replies that slow readers leave unread have no common limit",
    ReadersAreClosed: "while replies fill their memory, a client loses its connection although it keeps reading",
    InputIsUnbounded: "incomplete requests have no common limit",
    ConnectionsAreUnbounded: "the server accepts clients beyond --max-connections",
    SilentClientsStay: "silent connections keep their places at the limit, and lock out new clients",
    GoodbyeBeforeReplies: "a draining server reports requests as not processed while its node still works on them",
    LoopDropsClaims: "the loop does not pass the claims of the handshakes to its node",
    FoundsWithoutListening: "a blank first member founds its cluster before an old member can dial it",
    ForgetsListedAddresses: "members that have all moved do not dial the addresses in --initial-cluster",
    KeepsDerivedNumber: "a blank node under etcd's flags ignores the number under which a leader adds it",
    IgnoresClaims: "a wiped first member founds and serves a second cluster, although the old members claim it",
    OneNoticeRemoves: "a node counts as removed because one peer, which may run on an old disk image, does not list it",
    RestoredServesAlone: "a restored member serves before a majority of its initial voters has joined",
    IgnoresInquiries: "each member that is restored without a list serves a cluster of its own",
    JoinsAnyCluster: "a blank node joins a cluster that has none of the members in its list",
    BelievesForeignClaims: "a node yields to the claim of an unrelated cluster that once had its address",
    OldImageFollows: "the only voter on an old disk image keeps its own writes, and follows its real cluster",
    IndexServesLaterReads: "a read index also serves the reads that arrived after its request",
    ProposalOvertakes: "a leader appends a pipelined proposal although the one before it was lost",
    SickNodeKeepsClients: "a node with a hung disk or a cut link stays ready, and keeps its clients",
    LeaderIgnoresLinks: "a leader that is far away or has lost a link keeps the leadership",
    ReadCutsBatch: "a historical read sees a part of a batch",
    RecoveryKeepsNumbers: "an uncommitted write keeps its revision after a recovery, although a lost write had it too",
    BufferKeepsOldVersion: "the change buffer reports a key's old version after a transaction has changed several keys",
    PutResetsVersion: "a plain put gives its key version 1, so a compare with an earlier version passes",
    SmallDeleteCostsHistory: "a range delete of a few keys gets no tombstones, and counts towards the limit that cuts the history",
    FullLeaderRefusesRenewals: "a leader with a full disk refuses renewals, and lets their leases expire",
    NewMemberServesEarly: "a new member serves stale reads before it has applied the entry that added it",
    EtcdReadCutsBatch: "a historical read of etcd's API sees a part of a batch",
    AbsentKeyHasEvent: "a watch of etcd's API reports the delete of a key that did not exist",
    ClientTrustsAnyCluster: "the client uses an unrelated cluster at a reused address, although its own still answers",
    ClientFollowsUnrelated: "the client continues in an unrelated cluster after its own has stopped answering",
    GuardIgnoresLease: "the guard of a lock passes after a put has detached its key from the lease",
    RefusedWriteKeepsSeat: "a write that waits for its retry keeps its place in the session's window",
    StoredRefusalIsUnknown: "a retried write reports an unknown outcome, although its session has stored a refusal",
    ScanFollowsRedirect: "the redirect of another task's write moves an async scan away from its snapshot",
    MirrorCutsBatch: "a mirror omits the last change of a batch",
    RunIgnoresAbsentKey: "a retry closure does not conflict with the creation of a key that it has found absent",
    QuietWatchStays: "an async watch advances its position only with a change",
    ClientTriesOneAddress: "the client tries only the first address of a name",
    ClientNeverForwards: "the client follows redirects to a leader that it cannot reach, and never lets its node forward",
    ClientLeavesSlowReply: "the client abandons a reply that is still arriving",
    ClientAddsTimeouts: "each step of a call such as try_lock gets a timeout of its own",
    WatchStartsLate: "a watch of the client gets its position at its first read, and misses the changes before",
    ArchiveSkipsPiece: "the archiver continues after a piece that it could not store",
    ArchivesUncommitted: "a node offers the archiver the end of its log, and not what it has applied",
}

impl Bug {
    /// The bug with this name.
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

/// Whether this build carries the planted bugs.
pub const PRESENT: bool = cfg!(beach_planted);

/// A string that identifies a binary with planted bugs. No other binary contains it.
#[cfg(beach_planted)]
pub static MARKER: &str = "this program carries planted bugs of BeachDB: never run it with data";

/// The initial selection of each thread.
#[cfg(beach_planted)]
static EVERYWHERE: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

#[cfg(beach_planted)]
thread_local! {
    static SELECTED: std::cell::Cell<Option<Bug>> = std::cell::Cell::new(EVERYWHERE.get().copied());
}

/// Enables `bug` on this thread, and on every thread that has not evaluated `planted!` yet. Call it
/// once, before a real node starts.
#[cfg(beach_planted)]
pub fn select_everywhere(bug: Bug) {
    EVERYWHERE.get_or_init(|| bug);
    select(Some(bug));
}

/// Enables `bug` on this thread in place of the previous one. `None` disables all bugs.
#[cfg(beach_planted)]
pub fn select(bug: Option<Bug>) {
    // Use the marker, so that the linker keeps it in the binary.
    std::hint::black_box(MARKER);
    SELECTED.set(bug);
}

/// Whether `bug` is enabled on this thread. `planted!` calls this function.
#[cfg(beach_planted)]
#[must_use]
pub fn is(bug: Bug) -> bool {
    SELECTED.get() == Some(bug)
}

/// Always false, because this build has no planted bugs.
#[cfg(not(beach_planted))]
#[must_use]
#[inline(always)]
pub const fn is(_bug: Bug) -> bool {
    false
}

#[cfg(not(beach_planted))]
// Proves at compile time that a normal build enables no bug.
const _: () = {
    let mut at = 0;
    while at < Bug::ALL.len() {
        assert!(!is(Bug::ALL[at]));
        at += 1;
    }
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_is_found_by_its_name() {
        for bug in Bug::ALL {
            assert_eq!(Bug::by_name(bug.name()), Some(*bug));
            assert!(!bug.what().is_empty());
        }
        assert_eq!(Bug::by_name("NoSuchBug"), None);
    }

    #[test]
    #[cfg(not(beach_planted))]
    fn a_normal_build_has_no_planted_bug() {
        const { assert!(!PRESENT) };
        assert!(Bug::ALL.iter().all(|bug| !is(*bug)));
        assert!(!crate::planted!(EvenQuorum));
    }

    #[test]
    #[cfg(beach_planted)]
    fn one_bug_is_awake_at_a_time_and_only_on_its_own_thread() {
        assert!(Bug::ALL.iter().all(|bug| !is(*bug)), "all asleep at first");
        select(Some(Bug::EvenQuorum));
        assert!(crate::planted!(EvenQuorum));
        let elsewhere =
            std::thread::spawn(|| crate::planted!(EvenQuorum)).join().expect("no panic");
        assert!(!elsewhere);
        select(None);
        assert!(!crate::planted!(EvenQuorum));
    }
}
