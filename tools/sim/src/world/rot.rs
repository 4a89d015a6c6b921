//! Bits that flip on the medium, and nodes that are built again.
//!
//! A bit may flip anywhere in a table, a manifest, and a log segment that newer ones continue. In
//! the two newest segments of the log it flips only where opening must notice it: below a watermark
//! that is itself durable, since a later group names it. Damage after it looks like a torn write.
//!
//! ```text
//!  newest segment:
//!    header ▒ group ▒▒▒▒▒▒▒▒▒▒ group ▒▒▒▒▒▒▒▒▒▒ group ▒▒▒▒▒
//!           └─ a bit may flip ─┤ says: durable  │ says: durable
//!                              │ to its start ◀─┘ to its start: the group before stays, too
//! ```
//!
//! The whole log may also be missing: an operator removed it, or it is on a separate disk that is
//! not mounted. The log had the node's votes and acknowledged entries, so the node must refuse to
//! start without it. The same applies to a log that was cut short.
//!
//! A node that refuses to open, and some whose operator wants it so, gives its data up with the
//! real [`rejoin`](fn@beachdb_node::rejoin), which may crash on the way; the others get an empty
//! disk.

use super::excuses::open_error;
use super::machine::{DiskFaults, Health};
use super::operator::node_of;
use super::strike::{Undo, plan_of};
use super::{DEFAULT_NAME, Intent, What, World, new_disk, repair, run_offline};
use crate::hooks::{Verdict, broken};
use beachdb_base::{Nanos, ReplicaId};
use beachdb_env::sim::{CrashKind, SimDisk};
use beachdb_env::{Disk, OpenMode, Random};
use beachdb_node::{OpenError, RejoinError, Stated, UnfitError, rejoin};
use beachdb_wal::segment::{SegmentReader, scan};
use beachdb_wal::{LogKind, LogPos, RECORD_HEADER_BYTES, RecordKind, SEGMENT_HEADER_BYTES};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Marks of what has rotted: a class of faults that finds no file is none.
pub const ROTTEN: [&str; 4] = [
    "bit rot in the log",
    "bit rot in a manifest",
    "bit rot in a table",
    "bit rot in one of the two newest segments",
];
/// The mark of a node that refused to start without its log.
pub const LOG_MISSED: &str = "start refused without the log";
/// The mark of a node that refused to start with a log that was cut short.
pub const CUT_NOTICED: &str = "start refused with a cut log";
/// The mark of a directory whose data was moved aside.
pub const REJOINED: &str = "rejoined with its data moved aside";
/// The mark of a crash during that.
pub const REJOIN_CRASHED: &str = "crashed while rejoining";
/// Segments at the end of the log in which not every bit may flip.
const NEWEST_SEGMENTS: usize = 2;

/// Where a bit may flip, and what that is called.
#[derive(Clone, Debug)]
struct Target {
    path: PathBuf,
    bytes: Range<u64>,
    mark: &'static str,
}

/// The bytes of a segment at the end of the log that are durable for certain, and that opening must
/// miss.
fn proven(disk: &SimDisk, path: &Path) -> Option<Range<u64>> {
    // To look does not count as an operation, and meets no planned failure.
    let copy = disk.fork(0);
    copy.clear_faults();
    let mut reader =
        SegmentReader::open(copy.open(path, OpenMode::Read).ok()?, Some(LogKind::RaftLog)).ok()?;
    let (id, born) = (reader.header().id, reader.header().born_durable_to);
    let mut groups: Vec<(u64, LogPos)> = Vec::new();
    scan(&mut reader, &mut |record| {
        if record.kind == RecordKind::Group && LogPos(record.aux).segment() == id {
            groups.push((record.pos.offset(), LogPos(record.aux)));
        }
        Ok(())
    })
    .ok()?;
    let durable_to = groups.iter().map(|(_, to)| to.offset()).max()?.max(born);
    let named = groups.iter().filter(|(at, _)| *at < durable_to).map(|(_, to)| to.offset()).max();
    let bytes = SEGMENT_HEADER_BYTES as u64..named.unwrap_or(0).max(born);
    (!bytes.is_empty()).then_some(bytes)
}

/// The bytes of a file, without the zeros that are preallocated at its end.
fn before_zeros(disk: &SimDisk, path: &Path) -> Option<Range<u64>> {
    let last = disk.read_file(path)?.iter().rposition(|byte| *byte != 0)?;
    Some(0..last as u64 + 1)
}

/// Where a bit may flip, of the `kind`-th kind of file.
fn targets(disk: &SimDisk, dir: &Path, kind: u64) -> Vec<Target> {
    let files = |name: &str, extension: &str, mark| -> Vec<Target> {
        let path = dir.join(name);
        let entries = disk.list(&path).unwrap_or_default();
        let files = entries.into_iter().filter(|e| !e.is_dir && e.len > 0);
        let all = files.map(|e| Target { path: path.join(e.name), bytes: 0..e.len, mark });
        all.filter(|t| t.path.extension().is_some_and(|e| e == extension)).collect()
    };
    let log = || {
        // Segments are named by rising numbers; spares and the reserve have other names.
        let mut log = files("raft", LogKind::RaftLog.extension(), ROTTEN[0]);
        let newest = log.split_off(log.len().saturating_sub(NEWEST_SEGMENTS));
        let proven =
            |t: Target| proven(disk, &t.path).map(|bytes| Target { bytes, mark: ROTTEN[3], ..t });
        log.extend(newest.into_iter().filter_map(proven));
        log
    };
    let tables = || files("engine", "sst", ROTTEN[2]);
    let manifests = || -> Vec<Target> {
        let all = files("engine", LogKind::Manifest.extension(), ROTTEN[1]).into_iter();
        all.filter_map(|t| before_zeros(disk, &t.path).map(|bytes| Target { bytes, ..t })).collect()
    };
    match kind {
        0 => log(),
        1 => tables(),
        2 => manifests(),
        _ => [tables(), manifests(), log()].concat(),
    }
}

/// Cuts the newest segment of the stopped node in `dir`, so that it loses records; `at` chooses the
/// place. Returns the file and its new length. It cuts only within the filled length, because
/// a segment that a full disk has left unfilled cannot show a cut after a crash.
pub fn cut_newest_segment(disk: &SimDisk, dir: &Path, at: u64) -> Option<(PathBuf, u64)> {
    let log = dir.join("raft");
    let entries = disk.list(&log).ok()?;
    let newest = entries.iter().rfind(|e| LogKind::RaftLog.parse_file_name(&e.name).is_some())?;
    let path = log.join(&newest.name);
    let file = disk.open(&path, OpenMode::ReadWrite).ok()?;

    // Group headers have no content, so only the loss of another record counts.
    let mut reader = SegmentReader::open(Arc::clone(&file), Some(LogKind::RaftLog)).ok()?;
    let mut starts = Vec::new();
    let filled = reader.filled_bytes()?;
    while let Ok(record) = reader.next_record().ok()? {
        if record.kind != RecordKind::Group && record.pos.offset() < filled {
            starts.push(record.pos.offset());
        }
    }
    if starts.is_empty() {
        return None;
    }

    // Cut inside the segment's header, before a record, or inside a record.
    let start = starts[(at / 4 % starts.len() as u64) as usize];
    let length = match at % 4 {
        0 => at / 4 % SEGMENT_HEADER_BYTES as u64,
        1 => start,
        _ => start + at / 4 % RECORD_HEADER_BYTES as u64,
    };
    file.set_len(length).and_then(|()| file.sync_data()).ok()?;
    Some((path, length))
}

impl World {
    pub(super) fn rot(&mut self, slot: usize, kind: u64, at: u64, repair_ms: u64) {
        let s = &mut self.machines[slot];
        let targets = targets(&s.disk, s.dir(), kind);
        if targets.is_empty() {
            return;
        }
        let Target { path, bytes, mark } = &targets[(at % targets.len() as u64) as usize];
        let offset = bytes.start + (at / 7) % (bytes.end - bytes.start);
        s.disk.flip(path, offset, 1 << (at % 8));
        s.health = Health::Rotten;
        self.marks.add(mark, 1);
        let replica = self.machines[slot].replica().expect("it is up");
        self.note(format_args!("n{} rots: {} at {offset}", slot + 1, path.display()));
        let repair = Nanos::from_millis(repair_ms).0;
        let restart = self.random.below(repair + 1);
        self.after(restart, What::Undo(Undo::Rot { slot, replica, rebuilds: false }));
        self.after(repair, What::Undo(Undo::Rot { slot, replica, rebuilds: true }));
    }

    pub(super) fn treat_rot(&mut self, slot: usize, replica: ReplicaId, rebuilds: bool) -> Verdict {
        let machine = &self.machines[slot];
        match machine.replica() == Some(replica) && machine.health == Health::Rotten {
            true if rebuilds => self.rebuild(slot, 100, true)?,
            true => self.crash_if_up(slot, plan_of(false, 10)),
            false => {}
        }
        Ok(())
    }

    /// The machine loses its power and its log.
    pub(super) fn lose_log(&mut self, slot: usize, down_ms: u64) -> Verdict {
        let (disk, dir) = self.take_out_disk(slot, down_ms);
        throw_away(&disk, &dir.join("raft"));
        self.check_refusal(slot, "no-start-without-the-log", |error| {
            matches!(error, OpenError::Unfit { fault: UnfitError::NoLog, .. })
        })?;
        self.marks.add(LOG_MISSED, 1);
        self.rebuild(slot, down_ms, true)
    }

    /// The machine loses its power and the end of its log. If it started, it could vote for a
    /// leader that lacks the lost writes.
    pub(super) fn cut_log(&mut self, slot: usize, at: u64, down_ms: u64) -> Verdict {
        let (disk, dir) = self.take_out_disk(slot, down_ms);
        let Some((path, length)) = cut_newest_segment(&disk, &dir, at) else { return Ok(()) };
        self.note(format_args!("{} of n{} is cut to {length} bytes", path.display(), slot + 1));
        self.check_refusal(slot, "no-start-with-a-cut-log", |it| {
            matches!(it, OpenError::Damaged { .. })
        })?;
        self.marks.add(CUT_NOTICED, 1);
        self.rebuild(slot, down_ms, true)
    }

    /// Cuts the power, and returns the working disk with its data directory.
    fn take_out_disk(&mut self, slot: usize, down_ms: u64) -> (SimDisk, PathBuf) {
        self.crash(slot, plan_of(true, down_ms));
        let machine = &self.machines[slot];
        repair(&machine.disk);
        machine.disk.restart();
        (machine.disk.clone(), machine.dir().to_owned())
    }

    /// A start must be refused for the expected reason.
    fn check_refusal(
        &mut self,
        slot: usize,
        rule: &str,
        is_expected: fn(&OpenError) -> bool,
    ) -> Verdict {
        let machine = &mut self.machines[slot];
        (machine.expects_refusal, machine.health) = (true, Health::Returning);
        self.start(slot)?;

        let machine = &mut self.machines[slot];
        (machine.expects_refusal, machine.is_supervised) = (false, true);
        match machine.refusal.take() {
            Some(error) if open_error(&*error).is_some_and(is_expected) => Ok(()),
            Some(error) => broken(rule, format!("n{} gives the wrong reason: {error}", slot + 1)),
            None => broken(rule, format!("n{} starts anyway", slot + 1)),
        }
    }

    /// The machine gets an empty disk, or runs `rejoin`. Another incarnation begins after
    /// `down_ms`, and the operator takes it in.
    pub(super) fn rebuild(&mut self, slot: usize, down_ms: u64, rejoins: bool) -> Verdict {
        self.crash(slot, plan_of(true, down_ms));
        if rejoins {
            self.move_aside(slot)?;
        } else {
            self.machines[slot].disk = new_disk(self.random.next_u64());
        }

        let machine = &mut self.machines[slot];
        self.witness.borrow_mut().rules.formation.lose(machine.replicas.drain(..));
        (machine.health, machine.recovered) = (Health::Returning, None);
        machine.faults = DiskFaults::default();
        // While no node knows a cluster, the operator starts it with its list of members again.
        if self.operator.is_established {
            machine.flags.intent = Intent::Join;
        } else {
            self.operator.has_lost_early = true;
        }
        Ok(())
    }

    /// The operator repeats `beachd rejoin` until it is through, and throws the old data away.
    fn move_aside(&mut self, slot: usize) -> Verdict {
        let (disk, dir) = (&self.machines[slot].disk, self.machines[slot].dir());
        let stated = Stated { cluster_id: Some(DEFAULT_NAME.into()), node_id: Some(node_of(slot)) };
        let (rejoined, crashed) = run_offline(disk, &mut self.random, 3, |random| {
            rejoin(disk, dir, random.next_u64() | 1, &stated)
        });

        let rejoined = match rejoined {
            Ok(rejoined) => rejoined,
            // Its first start was cut short: it begins again.
            Err(RejoinError::NoData { .. }) => return Ok(()),
            Err(error) => return broken("rejoin-refused", format!("n{}: {error}", slot + 1)),
        };
        if self.random.chance(1, 2) {
            // What it said is done is durable.
            disk.crash(CrashKind::PowerLoss);
            disk.restart();
        }
        if let Some(moved) = &rejoined.moved_to {
            throw_away(disk, moved);
        }
        self.marks.add(REJOINED, 1);
        self.marks.add(REJOIN_CRASHED, crashed.into());
        self.note(format_args!("n{} rejoins as {}", slot + 1, rejoined.identity.replica()));
        Ok(())
    }
}

/// Removes every file below `dir`, or as many as the disk lets go.
fn throw_away(disk: &SimDisk, dir: &Path) {
    for entry in disk.list(dir).unwrap_or_default() {
        let path = dir.join(entry.name);
        if entry.is_dir {
            throw_away(disk, &path);
        } else if disk.remove(&path).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::{Fault, TimedFault};
    use crate::run::run;
    use crate::shape::RunOptions;

    #[test]
    fn a_node_without_its_log_is_refused_and_comes_back_as_another_one() {
        let fault = Fault::LostLog { slot: 1, down_ms: 100 };
        let plan = vec![TimedFault { at_ms: 6_000, fault }];
        let report = run(&RunOptions::given(1, 3, 0.2), Some(plan), false);
        assert_eq!(report.violation, None);
        let marks = [LOG_MISSED, REJOINED].map(|mark| report.marks.0[mark]);
        assert_eq!(marks, [1, 1]);
    }

    /// Guarantee: C9
    #[test]
    fn a_node_with_a_cut_log_is_refused_and_comes_back_as_another_one() {
        for at in 400..403 {
            let fault = Fault::CutLog { slot: 1, at, down_ms: 100 };
            let plan = vec![TimedFault { at_ms: 6_000, fault }];
            let report = run(&RunOptions::given(1, 3, 0.2), Some(plan), false);
            assert_eq!(report.violation, None);
            assert_eq!([CUT_NOTICED, REJOINED].map(|mark| report.marks.0[mark]), [1, 1]);
        }
    }

    #[test]
    fn every_kind_of_rot_finds_files_of_a_real_node() {
        let mut found = std::collections::BTreeSet::new();
        for seed in 0..4 {
            let options = RunOptions::given(seed, 1, 0.5);
            let mut world = World::new(&options, Vec::new(), false, None).with_one_cluster();
            assert_eq!(world.run_until(Nanos(options.duration_ns())), Ok(()));
            let slot = &world.machines[0];
            for kind in 0..4 {
                let targets = targets(&slot.disk, slot.dir(), kind);
                found.extend(targets.iter().map(|target| (kind, target.mark)));
                let marks: &[&str] = match kind {
                    0 => &[ROTTEN[0], ROTTEN[3]],
                    1 => &ROTTEN[2..3],
                    2 => &ROTTEN[1..2],
                    _ => &ROTTEN,
                };
                assert!(targets.iter().all(|t| marks.contains(&t.mark)), "{targets:?}");
            }
        }
        // The log has two marks, sstables and manifests one each, and the last kind all four.
        assert_eq!(found.len(), 8, "{found:?}");
    }
}
