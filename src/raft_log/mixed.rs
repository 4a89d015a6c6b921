//! Recognizes a directory that has the segments of two logs.
//!
//! A rejoin or a restore begins a new log with segment 1. A copy over the former directory then
//! keeps old segments with higher ids. The new log looks like their obsolete beginning, but it has
//! the acknowledged writes and votes, so recovery must not remove it.

use super::{SLOT_BASELINE, SLOT_CLUSTER, SLOT_HARD_STATE};
use super::{decode_baseline, decode_cluster, decode_hard_state};
use beachdb_base::limits::RECOVERED_TERM_STEP;
use beachdb_base::{ClusterUid, LogIndex, Term};
use beachdb_env::{Disk, OpenMode};
use beachdb_wal::segment::SegmentReader;
use beachdb_wal::{LogKind, Record, RecordKind, WalError};
use std::path::Path;

/// The state of a log after the valid records of one segment.
#[derive(Default)]
struct Progress {
    cluster: ClusterUid,
    term: Term,
    baseline: LogIndex,
}

impl Progress {
    fn read(disk: &dyn Disk, path: &Path) -> Result<Self, WalError> {
        let file = disk.open(path, OpenMode::Read)?;
        let mut reader = SegmentReader::open(file, Some(LogKind::RaftLog))?;
        let mut progress = Self::default();
        while let Ok(Record { kind, index, aux, payload, .. }) = reader.next_record()? {
            match (kind, index) {
                (RecordKind::State, SLOT_CLUSTER) => {
                    progress.cluster = decode_cluster(aux, payload).unwrap_or_default();
                }
                (RecordKind::State, SLOT_HARD_STATE) => {
                    progress.term = decode_hard_state(aux, payload).unwrap_or_default().term;
                }
                (RecordKind::State, SLOT_BASELINE) => {
                    progress.baseline = decode_baseline(aux, payload).unwrap_or_default().0;
                }
                _ => {}
            }
        }
        Ok(progress)
    }

    fn may_precede(&self, later: &Self) -> bool {
        // Only a recovery changes the uid of a log, and it skips many terms.
        let is_other = !self.cluster.is_none() && self.cluster != later.cluster;
        let step = if is_other { RECOVERED_TERM_STEP } else { 0 };
        self.term.0.saturating_add(step) <= later.term.0 && self.baseline <= later.baseline
    }
}

/// Whether a segment in `dir` cannot be from the past of the one with the highest id. Blocks.
pub(super) fn has_two_logs(disk: &dyn Disk, dir: &Path) -> Result<bool, WalError> {
    let mut files = disk.list(dir)?;
    files.retain(|file| !file.is_dir && LogKind::RaftLog.parse_file_name(&file.name).is_some());

    let mut found = Vec::new();
    for file in files {
        match Progress::read(disk, &dir.join(file.name)) {
            Ok(progress) => found.push(progress),
            Err(error) if error.is_corruption() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found.pop().is_some_and(|newest| found.iter().any(|it| !it.may_precede(&newest))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{DIR, Host};
    use crate::{RaftLog, STATE_FORMAT, encode_baseline, encode_cluster, encode_hard_state};
    use beachdb_raft::HardState;
    use beachdb_wal::Options;

    /// Writes a log in `dir` up to the segment `id`, and moves only that segment to [`DIR`].
    fn add_segment(host: &Host, dir: &str, id: u64, (cluster, term, baseline): (u64, u64, u64)) {
        let disk = &host.env.disk;
        let options = Options { segment_bytes: 2048, ..Options::new(LogKind::RaftLog, dir) };
        let (mut writer, _) = beachdb_wal::open(disk, options, &mut |_| Ok(())).unwrap();
        let name = LogKind::RaftLog.file_name(id);
        let path = Path::new(dir).join(&name);
        loop {
            let mut set = |slot, value: &[u8]| {
                writer.append(RecordKind::State, slot, STATE_FORMAT, value);
            };
            set(SLOT_CLUSTER, &encode_cluster(ClusterUid(cluster)));
            set(SLOT_HARD_STATE, &encode_hard_state(HardState { term: Term(term), vote: None }));
            set(SLOT_BASELINE, &encode_baseline((LogIndex(baseline), Term(1))));
            writer.sync_blocking().unwrap();
            if disk.exists(&path).unwrap() {
                break;
            }
        }
        disk.create_dir_all(DIR.as_ref()).unwrap();
        disk.rename(&path, &Path::new(DIR).join(name)).unwrap();
    }

    #[test]
    fn segment_of_a_later_log_is_never_removed_as_obsolete() {
        const STEP: u64 = RECOVERED_TERM_STEP;
        let rows = [
            ("one log", (7, 2, 10), (7, 3, 50), true),
            ("formed since", (0, 1, 1), (7, 3, 50), true),
            ("recovered since", (6, 2, 10), (7, 2 + STEP, 50), true),
            ("restored", (8, 2 + STEP, 10), (7, 3, 50), false),
            ("rebuilt", (8, 2, 10), (7, 3, 50), false),
            ("rejoined with a snapshot", (7, 3, 90), (7, 3, 50), false),
            ("rejoined in a later term", (7, 4, 50), (7, 3, 50), false),
        ];
        for (case, low, high, is_obsolete) in rows {
            let host = Host::new(1);
            add_segment(&host, "low", 1, low);
            add_segment(&host, "high", 3, high);

            let error = RaftLog::open(&host.env, DIR.as_ref(), 2048).err();
            assert_eq!(error.is_none(), is_obsolete, "{case}: {error:?}");
            let first = Path::new(DIR).join(LogKind::RaftLog.file_name(1));
            assert_eq!(host.env.disk.exists(&first).unwrap(), !is_obsolete, "{case}");
        }
    }
}
