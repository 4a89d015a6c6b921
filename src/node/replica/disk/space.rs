//! [`Space`]: measures the free disk space, and handles a full disk (pitfall 44).
//!
//! A node accepts only deletes in these three states:
//! - *Low*: less space is free than the reserve. A job measures this every second. The state ends
//!   when the reserve and an eighth more are free.
//! - *Engine read-only*: a flush found no space. The state ends when a retried flush succeeds.
//! - *Log full*: the log found no space. The state ends when a retried write succeeds. The log's
//!   own reserve is open to deletes, terms, votes, and entries that wait while there is no leader.
//!
//! The server keeps three quarters of the reserve in a file, which counts as free space. If other
//! programs take all other space, the node is therefore low, but it can still flush and compact.
//! Little data needs less space for that, so the file grows with the data.
//!
//! New sessions count as deletes, because a client may need one for its deletes. So do changes of
//! users, because they can stop the user who fills the disk. Renewals of leases may use a part of
//! the reserve ([`Space::has_space_for_renewals`]), because a lease that expires deletes its keys.
//!
//! Writers may fill the disk with old versions faster than the node drops and compacts them. They
//! are [slowed down](Space::pressure) before the space is low.
//!
//! While space is low, applied entries are flushed every second, because deletes free nothing
//! before their flush. The log also prepares no spare segments. Flushes and compactions can use
//! that space. The space of a complete spare counts as reserve until the log takes it again.
//!
//! A node whose live data fits recovers from these states automatically. It drops its
//! [`history`](crate::replica::apply::history) and releases its
//! [log](crate::replica::snapshots::log_retention). Its engine rewrites the sstables without the
//! hidden versions. If space is still low after a few seconds, the node frees the log's spare
//! segments and keeps no entries for followers.
//!
//! A follower logs what the leader sends, even while its own space is low. It stops accepting puts
//! when it has used half of the reserve, because it needs the rest to free space. Open scans keep
//! old versions, so their snapshots are released whenever the low free space has halved again.
//!
//! The reserve of a small volume does not cover the largest write. A leader refuses a large put
//! unless it has the [space to log and flush it](space_needed). A follower drops such a put, and
//! counts as low until it has that space or a new leader. After five seconds, it logs the entry
//! anyway if that has not been committed without it.
//!
//! A dropped put blocks all later entries. So each follower reports its space for puts, and the
//! leader [refuses](crate::requests::member_space) a put that the majority would drop. After a
//! large one, its followers free space as if they were low, but they do not count as full.
//!
//! A file system may run out of inodes before it runs out of space: then it is *low*, too.
//!
//! Reads continue in all three states, and each state ends without a restart. Entries that were
//! proposed when the log found no space stay pending, and the retry writes them. Their clients wait
//! until then, or until their deadline (effect unknown).
//!
//! # A leader without space
//! While its space is low or its engine is read-only, a leader offers leadership to a voter that
//! has space ([`leadership`](crate::cluster::leadership)). If its log is full, the node reports
//! that to Raft ([`Raft::log_is_full`](beachdb_raft::Raft::log_is_full)). Such a leader steps down
//! after an election timeout (pitfall 20). Nodes with full logs can be elected, because their
//! reserve has space for terms and votes. Otherwise no node would lead and accept deletes.

use super::data_dir::{LiveFiles, may_come_from_loss};
use crate::replica::Phase;
use crate::replica::core::Core;
use crate::replica::disk::data_dir::{DataDir, DirReport};
use crate::replica::jobs::{self, Done};
use crate::replica::raft::unapplied_entries;
use crate::{Action, FatalError};
use beachdb_base::batch::BatchRef;
use beachdb_base::recorder::TraceEvent;
use beachdb_base::txn::Txn;
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_engine::{Pressure, WriteState};
use beachdb_env::{Disk, IoResult, JobId, Lane, Reserve};
use beachdb_raft::message::Append;
use beachdb_raft::{Entry, IoId, LogView};
use beachdb_raft_log::RaftLog;
use std::path::Path;

/// When a write refused for lack of space should be tried again.
pub(crate) const RETRY_AFTER_MS: u32 = 1_000;
/// The reserve has space for smaller writes.
pub(crate) const LARGE_WRITE_BYTES: usize = 1 << 20;
const CHECK_EVERY_NS: u64 = 1_000_000_000;
/// The part of the reserve that even an empty node needs. The largest write may arrive just after
/// another program has filled the disk, and must be logged and flushed.
const LEAST_NEEDED_BYTES: u64 = 32 << 20;
const LOG_RETRY_NS: u64 = 100_000_000;
/// After space has been low for this long, the node gives up all space that it can do without.
const LOW_FOR_LONG_NS: u64 = 5_000_000_000;
/// While old versions crowd the disk, writers need this long to fill the space above the reserve.
const FILL_SECONDS: u64 = 8;
/// No writer fills this much space before old versions leave it.
const AMPLE_BYTES: u64 = 4 << 30;
/// Writers are never slower than this for the sake of space.
const LEAST_BYTES_PER_S: u64 = 1 << 20;

/// Whether a follower without space drops this write. The leader must judge it in the same way.
pub(crate) fn is_put(batch: &BatchRef<'_>, txn: Option<&Txn>) -> bool {
    txn.map_or_else(|| batch.internal().is_none() && !batch.needs_no_space(), Txn::has_puts)
}

/// The free space of the disk, and the state of the data directory.
#[derive(Debug, Default)]
pub(crate) struct Space {
    reserve: Reserve,
    /// The most space that the data has needed to be rewritten since the start.
    needed_bytes: u64,
    /// The large entry for which this follower lacks space.
    awaited: Option<Awaited>,
    /// The leader that has refused a large put, and the size of this put.
    wanted: Option<(ReplicaId, u64)>,
    /// The node frees space for that put, but does not count as full.
    frees_for_put: bool,
    /// See [`Space::pressure`].
    crowding: Pressure,
    /// Whether the applied data should be flushed, because that may free space.
    flush: bool,
    /// Whether a measurement was ever attempted.
    was_checked: bool,
    log_full: bool,
    log_retry_at: Nanos,
    /// The newest persist with a term or a vote that is not durable yet.
    hard_state: Option<IoId>,
    check: Option<JobId>,
    next_check: Nanos,
    /// Bytes that the log has written since the last measurement began.
    logged_bytes: u64,
    /// Bytes that the log has written since the start.
    all_logged_bytes: u64,
    /// [`Space::written_bytes`] when the last check began.
    written_before_check: u64,
    /// The same for the check that has measured the free space.
    written_before_measurement: u64,
    /// When the present series of low measurements began.
    low_since: Option<Nanos>,
    is_low_for_long: bool,
    /// Bytes that the log has written since the space became low.
    logged_while_low: u64,
    /// While space is low: the free bytes below which the snapshots of scans are released next.
    release_scans_below: u64,
    releases_scans: bool,
    /// The read-only state that the trace last recorded.
    noted_read_only: bool,
    /// The size of the file system, as last measured.
    total_bytes: Option<u64>,
    /// The job that measures the space also checks the directory.
    pub data_dir: DataDir,
}

/// An entry that the leader of `term` has sent, and the free space that it needs.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    term: Term,
    entry: (LogIndex, Term),
    bytes: u64,
}

/// What a file system has left.
#[derive(Clone, Copy, Debug)]
struct Free {
    bytes: u64,
    inodes: Option<u64>,
    total_bytes: Option<u64>,
}

impl Free {
    fn measure(disk: &dyn Disk, dir: &Path) -> IoResult<Self> {
        Ok(Self {
            bytes: disk.free_bytes(dir)?,
            inodes: disk.free_inodes(dir)?,
            total_bytes: disk.total_bytes(dir)?,
        })
    }
}

/// The free space that puts need: their size for the log, and again for their flush. The memtables
/// are flushed first.
fn space_needed(core: &Core, put_bytes: u64) -> u64 {
    core.machine.memtable_bytes() + 2 * put_bytes
}

/// The bytes of the sstables that are not known to be live.
fn old_bytes(core: &Core) -> u64 {
    core.machine.snapshot_bytes().saturating_sub(core.machine.space().live_bytes)
}

fn bytes_of(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len() as u64).sum()
}

/// The result of the job that runs every second.
pub(crate) struct Check {
    free: IoResult<Free>,
    data_dir: DirReport,
}

impl Space {
    pub const fn set_reserve(&mut self, bytes: u64) {
        self.reserve.resize(bytes);
    }

    pub fn new(reserve_bytes: u64, data_dir: DataDir) -> Self {
        Self {
            reserve: Reserve::new(reserve_bytes),
            needed_bytes: LEAST_NEEDED_BYTES,
            release_scans_below: reserve_bytes / 2,
            data_dir,
            ..Self::default()
        }
    }

    /// Whether a flush is due for the sake of space.
    pub const fn take_flush(&mut self) -> bool {
        std::mem::replace(&mut self.flush, false)
    }

    /// Whether the snapshots of scans are to be released now, before the disk is completely full.
    pub const fn take_scan_release(&mut self) -> bool {
        std::mem::replace(&mut self.releases_scans, false)
    }

    /// When the next tick is needed. `log_writes`: a write of the log is in flight, and will report
    /// its result.
    pub fn next_check(&self, log_writes: bool) -> Nanos {
        let check = self.check_at();
        if self.log_full && !log_writes { check.min(self.log_retry_at) } else { check }
    }

    /// When the next measurement is due. Fast writers could use up the reserve within a second, so
    /// it is due at once when the log has taken a good part of the headroom above it.
    fn check_at(&self) -> Nanos {
        let reserve = self.reserve.usual_bytes();
        let headroom = self.free_bytes().map_or(u64::MAX, |free| free.saturating_sub(reserve));
        let outgrows_file =
            self.needed_bytes < reserve && self.logged_bytes > self.needed_bytes / 4;
        if self.check.is_some() {
            Nanos::MAX
        } else if outgrows_file
            || reserve > 0 && self.logged_bytes > (headroom / 4).max(reserve / 8)
        {
            Nanos::ZERO
        } else {
            self.next_check
        }
    }

    /// Takes a measurement.
    fn measured(&mut self, core: &Core, now: Nanos, Free { bytes, inodes, total_bytes }: Free) {
        self.total_bytes = total_bytes;
        self.written_before_measurement = self.written_before_check;
        if self.is_low_for_long {
            self.reserve.forget_added();
        }
        if let Some(awaited) = self.awaited {
            self.reserve.add(awaited.bytes.saturating_sub(self.reserve.bytes()));
        }
        self.reserve.measured(bytes);
        self.reserve.measured_inodes(inodes);
        self.frees_for_put = self.can_free_for_put(core);
        self.crowding = self.crowding_at(core, bytes);
        self.flush = self.is_short();
        if !self.is_low() {
            self.release_scans_below = self.reserve.usual_bytes() / 2;
        } else if bytes < self.release_scans_below {
            self.release_scans_below = bytes / 2;
            self.releases_scans = true;
        }
        self.low_since = self.is_short().then(|| self.low_since.unwrap_or(now));
        self.is_low_for_long = self.low_since.is_some_and(|at| now.since(at) >= LOW_FOR_LONG_NS);
    }

    /// How much this node asks writers to slow down, for its backlog or for its space.
    pub fn pressure(&self, core: &Core) -> Pressure {
        core.machine.pressure().max(self.crowding)
    }

    /// Slows writers while old versions take more than the `free` space above the reserve. A node
    /// that is low on space slows no writer, because it accepts only deletes.
    fn crowding_at(&self, core: &Core, free: u64) -> Pressure {
        let headroom = free.saturating_sub(self.reserve.usual_bytes());
        if self.is_low() || headroom >= AMPLE_BYTES || old_bytes(core) <= headroom {
            return Pressure::default();
        }
        Pressure::for_space((headroom / FILL_SECONDS).max(LEAST_BYTES_PER_S))
    }

    /// Whether the log is about to take the space that flushes and compactions need. If other
    /// programs have filled the disk, the log may still use a part of its present segment.
    pub fn log_must_not_grow(&self) -> bool {
        let reserve = self.reserve.usual_bytes();
        self.free_bytes().is_some_and(|free| free < reserve / 2)
            && self.logged_while_low > self.low_log_bytes()
    }

    /// Whether the log could not store these entries anyway. A low follower that catches up may
    /// receive more at once than it has free, and the attempt would take the engine's last space.
    pub fn cannot_log(&self, core: &Core, entries: &[Entry]) -> bool {
        let lacks = |free: u64| bytes_of(entries) > free.saturating_add(core.config.segment_bytes);
        self.is_low() && self.free_now(core).is_some_and(lacks)
    }

    /// Whether a leader may log renewals of leases. They leave half of the protected reserve to
    /// deletes, and all of the log's own reserve. The flush of each second frees their space again.
    pub fn has_space_for_renewals(&self, core: &Core) -> bool {
        if !self.is_read_only(core) {
            return true;
        }
        let cannot_flush = core.machine.read_only_reason().is_some();
        if self.log_full
            || self.data_dir.lost().is_some()
            || (cannot_flush && core.machine.write_state() != WriteState::Ok)
            || beachdb_base::planted!(FullLeaderRefusesRenewals)
        {
            return false;
        }
        let kept = self.reserve.usual_bytes().min(self.needed_bytes) / 2;
        self.logged_while_low <= self.low_log_bytes()
            || self.free_now(core).is_none_or(|free| free >= kept)
    }

    /// The bytes that the log may always write after the space has become low.
    fn low_log_bytes(&self) -> u64 {
        self.reserve.usual_bytes().min(self.needed_bytes) / 8
    }

    /// The bytes of further puts that this follower would not drop. It leaves a margin before
    /// [`Space::log_must_not_grow`], because deletes must not get stuck behind a put.
    pub fn space_for_puts(&self, core: &Core) -> u64 {
        let Some(free) = self.free_now(core) else { return u64::MAX };
        if self.log_full || core.machine.read_only_reason().is_some() {
            return 0;
        }

        let before_stop = free.saturating_sub(self.kept_from_puts());
        let in_any_case = (self.low_log_bytes() / 4 * 3).saturating_sub(self.logged_while_low);
        let flushable = free.saturating_sub(space_needed(core, 0)) / 2;
        before_stop.max(in_any_case).min(flushable.max(LARGE_WRITE_BYTES as u64 - 1))
    }

    const fn kept_from_puts(&self) -> u64 {
        self.reserve.usual_bytes() / 8 * 5
    }

    /// Records the size of the put that `leader` has refused; 0 means none.
    pub const fn free_space_for(&mut self, leader: ReplicaId, bytes: u64) {
        self.wanted = Some((leader, bytes));
    }

    /// The size of the put that the present leader has refused; 0 if there is none.
    fn wanted_bytes(&self, core: &Core) -> u64 {
        self.wanted.filter(|(leader, _)| core.raft.leader() == Some(*leader)).map_or(0, |it| it.1)
    }

    /// Whether this follower lacks space for that put, and may be able to free enough for the
    /// client's next attempt.
    fn can_free_for_put(&self, core: &Core) -> bool {
        let bytes = self.wanted_bytes(core);
        if bytes <= self.space_for_puts(core) {
            return false;
        }
        let needed = bytes.saturating_add(bytes.max(self.kept_from_puts()));
        needed <= self.free_bytes().unwrap_or(0) + core.log.live_bytes() + old_bytes(core)
    }

    /// Whether the node frees space, because it is low or for a refused put.
    pub const fn is_short(&self) -> bool {
        self.is_low() || self.frees_for_put
    }

    /// Whether the node drops old versions, because it is read-only or for a refused put.
    pub fn drops_history(&self, core: &Core) -> bool {
        self.is_read_only(core) || self.frees_for_put && !core.is_running_leader()
    }

    /// The measured free space without what was written since; `None` if there is no reserve.
    fn free_now(&self, core: &Core) -> Option<u64> {
        let measured = self.free_bytes().filter(|_| self.reserve.usual_bytes() > 0)?;
        let written = self.written_bytes(core).saturating_sub(self.written_before_measurement);
        Some(measured.saturating_sub(written))
    }

    /// The bytes that the log has written since the start.
    pub const fn all_logged_bytes(&self) -> u64 {
        self.all_logged_bytes
    }

    /// Whether `bytes` of further entries can be logged and flushed. The reserve of a small volume
    /// does not cover the largest write.
    pub fn has_space_for(&self, core: &Core, bytes: u64) -> bool {
        self.free_now(core).is_none_or(|free| free >= space_needed(core, bytes))
    }

    /// Whether a follower can log and flush an append that has this `large` entry. If not, it
    /// raises its reserve to the needed space, so that it counts as low and frees space.
    pub fn await_space(&mut self, core: &Core, term: Term, append: &Append, large: &Entry) -> bool {
        let Some(free) = self.free_now(core) else { return true };
        let logged = bytes_of(&append.entries);
        let bytes = space_needed(core, logged) + bytes_of(&unapplied_entries(core));
        if free >= bytes {
            return true;
        }

        // If the majority needs this node, all later writes wait too, and so do the deletes that
        // could free space.
        if self.awaits_space_for_long() && large.index > append.commit && free >= logged {
            return true;
        }

        if !self.is_low() {
            // The time in which it has freed space for another put does not count as waiting.
            (self.low_since, self.is_low_for_long) = (None, false);
        }
        self.awaited = Some(Awaited { term, entry: (large.index, large.term), bytes });
        self.next_check = Nanos::ZERO;
        false
    }

    /// Whether a follower has freed all the space that it can, and still lacks space for an entry.
    pub const fn awaits_space_for_long(&self) -> bool {
        self.awaited.is_some() && self.is_low_for_long
    }

    /// The bytes that the log and the flushes have written since the start.
    fn written_bytes(&self, core: &Core) -> u64 {
        self.all_logged_bytes + core.machine.stats().flushed_bytes
    }

    /// Whether less than the reserve was free at the last measurement.
    pub const fn is_low(&self) -> bool {
        self.reserve.is_low()
    }

    /// Whether space has been [short](Space::is_short) for several seconds.
    pub const fn is_low_for_long(&self) -> bool {
        self.is_low_for_long
    }

    pub const fn log_is_full(&self) -> bool {
        self.log_full
    }

    /// Whether the log should try to write.
    pub fn may_kick_log(&self, now: Nanos) -> bool {
        !self.data_dir.is_in_doubt() && (!self.log_full || now >= self.log_retry_at)
    }

    /// The log wrote a group of `bytes`, which completes everything up to `through`.
    pub fn log_has_space(&mut self, through: Option<IoId>, bytes: u64) {
        self.logged_bytes += bytes;
        self.all_logged_bytes += bytes;
        self.logged_while_low = if self.is_low() { self.logged_while_low + bytes } else { 0 };
        self.log_full = false;
        self.hard_state.take_if(|io| Some(*io) <= through);
    }

    /// Whether a measurement was attempted, even if it failed.
    pub const fn was_checked(&self) -> bool {
        self.was_checked
    }

    /// The last measured size of the file system.
    pub const fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }

    /// The last measured free space.
    pub const fn free_bytes(&self) -> Option<u64> {
        self.reserve.free_bytes()
    }

    /// Why all writes except deletes are refused now; `None` if they are not.
    pub fn read_only_reason(&self, core: &Core) -> Option<String> {
        if let Some(lost) = self.data_dir.lost() {
            return Some(lost.to_owned());
        }
        let reserve = &self.reserve;
        let reason = if let Some(inodes) = reserve.lack_of_inodes() {
            inodes
        } else if self.log_full {
            match reserve.free_bytes().filter(|_| !reserve.is_low()) {
                // The number may be a second old, and the disk full since.
                Some(free) => format!(
                    "the log cannot grow: the disk is full, or a quota or the file size limit (ulimit -f) is reached. At the last check \
                     {free} bytes were free"
                ),
                None => "the log cannot grow, because the disk is full".to_owned(),
            }
        } else if let Some(low) = reserve.reason() {
            low
        } else {
            core.machine.read_only_reason()?.to_owned()
        };
        Some(format!("{reason}; reads and deletes still work"))
    }

    pub fn log_disk_full(&mut self, core: &mut Core, now: Nanos, has_caught_up: bool) {
        self.log_full = true;
        self.log_retry_at = now.plus(LOG_RETRY_NS);
        let needs_election = self.hard_state.is_some() || core.raft.leader().is_none();
        if !has_caught_up || needs_election {
            // The reserve takes a vote and a no-op. Without them, a full node could not serve reads
            // after a restart, and full nodes could not elect a leader for deletes. Raft also does
            // not campaign before the last entries are durable.
            core.log.use_reserve();
        }
        self.note_read_only(core, now);
    }

    /// Raft wants a term or a vote to be durable.
    pub fn hard_state_submitted(&mut self, core: &mut Core, io: IoId) {
        self.hard_state = Some(io);
        self.use_log_reserve(&mut core.log);
    }

    /// Called every tick: measures the free space once a second.
    pub fn tick(&mut self, core: &mut Core, now: Nanos) {
        if let Some(Awaited { term, entry: (index, entry_term), .. }) = self.awaited {
            if core.log.term(index) == Some(entry_term) {
                // The entry takes space that the last measurement found free.
                self.awaited = None;
                self.reserve.forget_added();
            } else if term < core.raft.term() || index <= core.raft.commit() {
                // A new leader may have replaced the entry.
                self.awaited = None;
                self.reserve.cancel_added();
            }
        }
        self.note_read_only(core, now);
        if now >= self.check_at() {
            self.submit_check(core);
        }
    }

    /// Submits the job that measures the free space and checks the data directory.
    pub fn submit_check(&mut self, core: &mut Core) {
        self.logged_bytes = 0;
        self.written_before_check = self.written_bytes(core);
        let disk = core.env.disk.clone();
        let dir = core.config.dir.clone();
        let look = self.data_dir.check_job(&dir, LiveFiles::of(core));

        // A flush rewrites the log's data, and a compaction that of the sstables. The entries of a
        // full node must not raise the amount, because the file cannot grow then.
        let data_bytes = core.log.live_bytes() + core.machine.snapshot_bytes();
        if core.replicated.regions().others().iter().next().is_some() {
            // All regions share the file, and none knows the data of the others.
            self.needed_bytes = u64::MAX;
        } else if !self.is_low() {
            self.needed_bytes = self.needed_bytes.max((4 * data_bytes).next_power_of_two());
        }
        let protected_bytes = self.reserve.usual_bytes().min(self.needed_bytes) / 4 * 3;
        let job = move || {
            disk.keep_reserve(protected_bytes);
            let data_dir = look.run(&*disk);
            Check { free: Free::measure(&*disk, &dir), data_dir }
        };
        self.check = Some(jobs::spawn(&core.env, Lane::Maintenance, Done::Space, job));
    }

    /// Whether writes that need space are refused. Reads and deletes continue.
    #[must_use]
    pub fn is_read_only(&self, core: &Core) -> bool {
        self.log_full
            || self.reserve.is_low()
            || core.machine.read_only_reason().is_some()
            || self.data_dir.lost().is_some()
    }

    /// Takes the result of the job `id`. One that a newer check has replaced does not count: it may
    /// describe the directory as it was before a failure.
    pub fn checked(&mut self, core: &mut Core, now: Nanos, id: JobId, check: Check) {
        if self.check.take_if(|job| *job == id).is_some() {
            self.take_check(core, now, check);
            self.data_dir.end_suspicion(now);
        }
    }

    fn take_check(&mut self, core: &mut Core, now: Nanos, check: Check) {
        self.next_check = now.plus(CHECK_EVERY_NS);
        self.was_checked = true;

        self.data_dir.checked(core, check.data_dir);
        if self.data_dir.is_in_doubt() {
            self.note_read_only(core, now);
            return;
        }
        match check.free {
            Ok(free) => {
                self.measured(core, now, free);
                // The log's spare segments must not make the space low again.
                let budget = free.bytes.saturating_sub(core.config.reserve_bytes);
                let budget = budget.saturating_sub(self.wanted_bytes(core).saturating_mul(2));
                let segments = core.log.allow_spares((!self.is_short()).then_some(budget));
                if self.is_low() {
                    self.reserve.add(segments * core.config.segment_bytes);
                }
            }
            // The writes themselves fail if there is no space.
            Err(e) => {
                log::warn!("space: cannot measure free disk space error={:?}", e.to_string());
                if self.free_bytes().is_none() {
                    core.log.allow_spares(Some(u64::MAX));
                }
            }
        }
        let is_short = self.drops_history(core);
        core.machine.set_short_of_space(is_short);
        self.note_read_only(core, now);
    }

    /// Records in the trace that the node has stopped or resumed accepting puts.
    pub fn note_read_only(&mut self, core: &mut Core, now: Nanos) {
        let on = self.is_read_only(core);
        if on != self.noted_read_only {
            self.noted_read_only = on;
            core.trace.record(now, TraceEvent::ReadOnly { on });
            match self.read_only_reason(core) {
                Some(reason) => log::warn!("space: writes are refused reason={reason:?}"),
                None => log::info!("space: writes are accepted again"),
            }
        }
    }

    /// If the log is full, lets it use its reserve at once. The caller proposes only deletes, or
    /// entries that deletes depend on.
    pub fn use_log_reserve(&mut self, log: &mut RaftLog) {
        if self.log_full {
            log.use_reserve();
            self.log_retry_at = Nanos::ZERO;
        }
    }

    /// Stops the node after a fatal error. If a lost directory may explain the error, a check of
    /// the directory comes first.
    pub fn fail(&mut self, core: &mut Core, now: Nanos, fatal: FatalError, out: &mut Vec<Action>) {
        if may_come_from_loss(&fatal) {
            self.data_dir.suspect(now, fatal);
            return self.submit_check(core);
        }
        core.phase = Phase::Stopped;
        out.push(Action::Fatal(fatal));
    }
}
