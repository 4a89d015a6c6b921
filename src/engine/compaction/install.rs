//! The end of a compaction. After a successful job, the edit is written and the inputs are retired.
//! A failed one is retried, replaced by a smaller one, or its inputs are excluded.

use super::policy::{Pick, Reason};
use super::{AVOID_NS, Avoided, Compacted, Fault, Ready, Stage};
use crate::edit::VersionEdit;
use crate::error::EngineError;
use crate::flush::{Flush, Installed};
use crate::manifest::{Change, parse_table_file_name};
use crate::stats::Work;
use crate::{Engine, EngineOutput, JobOutcome, RETRY_NS};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::JobId;
use std::sync::atomic::Ordering;

impl Engine {
    /// Takes a finished step of a compaction; gives it back when it is another engine's.
    pub(crate) fn compaction_step(
        &mut self,
        id: JobId,
        output: EngineOutput,
        (started_at, finished_at): (Nanos, Nanos),
    ) -> Result<Result<JobOutcome, EngineOutput>, EngineError> {
        match (output, std::mem::replace(&mut self.compaction.stage, Stage::Failed)) {
            (
                EngineOutput::Compacted(result),
                Stage::Running { job, pick, horizon, numbers, progress, wanted, live_bytes },
            ) if job == id => {
                let unused = numbers.start + progress.numbers_used.load(Ordering::Relaxed);
                self.compaction.spare_numbers = unused..numbers.end;
                let ns = finished_at.since(started_at);
                if let (Some(live_bytes), Err(fault)) = (live_bytes, &result) {
                    self.limit_rewrites(live_bytes, fault);
                    if matches!(fault, Fault::NoRoom { .. }) {
                        self.compaction.stage = Stage::Idle;
                        return Ok(Ok(JobOutcome::Nothing));
                    }
                }
                self.compacted(result, *pick, horizon, wanted, (ns, finished_at))?;
                Ok(Ok(JobOutcome::Nothing))
            }
            (
                EngineOutput::Surveyed(result),
                Stage::Running { job, pick, horizon, numbers, wanted, .. },
            ) if job == id => {
                self.compaction.spare_numbers = numbers;
                // Surveys need not end while writes continue, so the next pick measures the room
                // again.
                self.compaction.room = None;
                self.compaction.stage = Stage::Idle;
                match result {
                    Ok(survey) if wanted => {
                        self.compaction.reclaim.surveyed(pick.upper[0].meta.number, survey);
                    }
                    Ok(_) => {}
                    Err(fault) => {
                        self.compacted(Err(fault), *pick, horizon, wanted, (0, finished_at))?;
                    }
                }
                Ok(Ok(JobOutcome::Nothing))
            }
            (EngineOutput::Installed(done), Stage::Installing { job, ready, change })
                if job == id =>
            {
                let Installed { manifest, result } = *done;
                self.manifest = Some(manifest);
                self.compaction_installed(ready, change, result, finished_at)?;
                Ok(Ok(JobOutcome::Nothing))
            }
            (output, stage) => {
                self.compaction.stage = stage;
                Ok(Err(output))
            }
        }
    }

    /// A rewrite of `live_bytes` has failed. Only smaller ones are tried until there is more room.
    fn limit_rewrites(&mut self, live_bytes: u64, fault: &Fault) {
        let room = match fault {
            Fault::NoRoom { free, .. } => {
                let spare = self.spare_bytes(Some(free / 2));
                free.saturating_sub(spare).min(live_bytes - 1)
            }
            Fault::Output(_) => 0,
            Fault::Input(_) | Fault::Cancelled => return,
        };
        self.compaction.reclaim.limit_room(room);
    }

    fn compacted(
        &mut self,
        result: Result<Compacted, Fault>,
        pick: Pick,
        horizon: SequenceNumber,
        wanted: bool,
        (ns, now): (u64, Nanos),
    ) -> Result<(), EngineError> {
        self.compaction.stage = Stage::Idle;
        let can_be_read = !matches!(result, Err(Fault::Input(_)));
        if wanted && result.is_err() && can_be_read {
            self.not_done(&pick);
        }
        match result {
            Ok(Compacted { sstables, .. }) if !wanted => {
                self.retire(sstables);
                Ok(())
            }
            Ok(Compacted { sstables, hidden, spent }) => {
                self.compaction.fulls = 0;
                self.compaction.room = None;
                let ready = Ready { pick, sstables, horizon, hidden, spent, ns };
                self.compaction.stage = Stage::Built(Box::new(ready));
                Ok(())
            }
            Err(Fault::Cancelled) => Ok(()),
            Err(Fault::Input(e)) if !e.is_simulated_crash() => {
                self.avoid(&pick, &e, now);
                Ok(())
            }
            Err(Fault::NoRoom { needed, free }) => {
                if self.compaction.room.take().is_some() {
                    // The disk filled up since.
                    self.wait_for_room(now);
                    return Ok(());
                }
                log::info!(
                    "compaction: not enough disk space, looking for a smaller one bytes={needed} free_bytes={free}"
                );
                let spare = self.options.compaction.table_bytes / 16;
                self.compaction.room = Some(free.saturating_sub(spare));
                self.compaction.settled = false;
                Ok(())
            }
            Err(Fault::Output(e)) if e.may_build_again() => {
                let retry_ms = self.back_off(now);
                log::warn!(
                    "compaction: failed and will be retried, no data was lost, its output is removed \
                     retry_ms={retry_ms} error={:?}",
                    e.to_string()
                );
                Ok(())
            }
            Err(Fault::Input(e) | Fault::Output(e)) => {
                self.compaction.stage = Stage::Failed;
                Err(e)
            }
        }
    }

    /// A compaction that was asked for has passed the sstables of this pick already: it begins with
    /// them again.
    fn not_done(&mut self, pick: &Pick) {
        if pick.reason == Reason::Manual
            && let Some(manual) = &mut self.compaction.manual
        {
            let first = pick.upper.iter().map(|t| &t.meta.smallest_key).min();
            manual.return_to(first.expect("a pick has tables"));
        }
    }

    /// An input cannot be read: it stays where it is.
    fn avoid(&mut self, pick: &Pick, error: &EngineError, now: Nanos) {
        let until = (!error.is_corruption()).then(|| now.plus(AVOID_NS));
        let named =
            error.path().and_then(|path| parse_table_file_name(path.file_name()?.to_str()?));
        let numbers = match named {
            // It may be one of the newer sstables that a rewrite reads.
            Some(number) if self.durable.tables.contains_key(&number) => vec![number],
            // The inputs contradict each other.
            _ => pick.inputs().map(|t| t.meta.number).collect(),
        };
        log::error!(
            "compaction: failed and changed nothing, its input tables are not compacted for now, verify the database \
             and restore it from a checkpoint, or run beachctl doctor for a member of a cluster tables={} \
             left_alone={:?} level={} into={} error={:?}",
            numbers.len(),
            if until.is_some() { "for a minute" } else { "until the next start" },
            pick.level,
            pick.output,
            error.to_string()
        );
        for number in numbers {
            self.compaction.avoided.insert(number, Avoided { until, why: error.to_string() });
        }
        self.compaction.settled = false;
    }

    /// Submits the edit of a compaction that is built, if nobody has the manifest.
    pub(crate) fn install_compaction(&mut self) {
        if !self.manifest_is_free() || self.incoming.is_some() {
            return;
        }
        let ready = match std::mem::replace(&mut self.compaction.stage, Stage::Idle) {
            Stage::Built(ready) => ready,
            stage => {
                self.compaction.stage = stage;
                return;
            }
        };
        // Without a history, no reader needs the tombstones that hid nothing.
        let missed = ready.hidden + self.history_floor().map_or(0, |_| ready.spent);
        let edit = VersionEdit {
            added: ready.sstables.iter().map(|t| t.meta.clone()).collect(),
            removed: ready.pick.inputs().map(|t| (t.meta.level, t.meta.number)).collect(),
            oldest_readable: self.readable_after(missed, ready.horizon),
            ..VersionEdit::default()
        };
        match self.try_change_of(edit) {
            Ok(change) => self.submit_compaction(ready, change),
            Err(why) => {
                // A mistake of ours or a level that is not what it claims to be: nothing is worth a
                // wrong tree.
                log::error!(
                    "compaction: not installed, its input tables are not compacted until the next start reason={why:?}"
                );
                for sstable in ready.pick.inputs() {
                    let avoided = Avoided { until: None, why: why.clone() };
                    self.compaction.avoided.insert(sstable.meta.number, avoided);
                }
                if !ready.pick.moves {
                    self.retire(ready.sstables);
                }
            }
        }
    }

    fn submit_compaction(&mut self, ready: Box<Ready>, change: Change) {
        let job = self.submit_change(&change);
        self.compaction.stage = Stage::Installing { job, ready, change };
    }

    fn compaction_installed(
        &mut self,
        ready: Box<Ready>,
        change: Change,
        result: Result<(), EngineError>,
        now: Nanos,
    ) -> Result<(), EngineError> {
        match result {
            Ok(()) => {}
            Err(e) if e.is_disk_full() => {
                log::warn!(
                    "compaction: the disk is full, the manifest write will be retried retry_ms=1000 error={:?}",
                    e.to_string()
                );
                self.read_only = Some(format!("the disk is full: {e}"));
                let until = now.plus(RETRY_NS);
                self.compaction.stage = Stage::Waiting { until, then: Some((ready, change)) };
                return Ok(());
            }
            Err(e) => {
                self.compaction.stage = Stage::Failed;
                return Err(e);
            }
        }
        // The edit is durable, so memory may now follow it.
        let Change { edit, state, .. } = change;
        self.durable = state;
        self.range_deletes_settled();
        self.compaction.stage = Stage::Idle;
        if !matches!(self.flush, Flush::Waiting { .. }) {
            self.read_only = None;
        }
        let Ready { pick, sstables, hidden, spent, ns, .. } = *ready;
        let written = if pick.moves { 0 } else { sstables.iter().map(|t| t.meta.bytes).sum() };
        let work = Work {
            reason: Some(pick.reason),
            moved: pick.moves,
            dropped: pick.drops,
            level: pick.level,
            output: pick.output,
            inputs: pick.inputs().count() as u64,
            outputs: sstables.len() as u64,
            read_bytes: if pick.is_edit() { 0 } else { pick.bytes() },
            moved_bytes: if pick.moves { pick.bytes() } else { 0 },
            written_bytes: written,
            versions_dropped: hidden,
            tombstones_dropped: spent,
            ms: ns / 1_000_000,
        };
        self.counters.note(work);
        self.compaction.reclaim.forget_room();
        // New reads use the outputs. Reads in progress keep the inputs, so these are only retired
        // here. A moved sstable keeps its file.
        self.put_version(self.version.with(&edit.removed, sstables));
        if !pick.moves {
            for sstable in pick.inputs() {
                self.compaction.avoided.remove(&sstable.meta.number);
            }
            self.retire(pick.upper.into_iter().chain(pick.lower));
        }
        Ok(())
    }

    /// Tries again at once what a full disk stopped.
    pub(crate) fn retry_compaction(&mut self) {
        if self.incoming.is_some() {
            return;
        }
        match std::mem::replace(&mut self.compaction.stage, Stage::Idle) {
            Stage::Waiting { then: Some((ready, mut change)), .. } => {
                // A new number: a file of the old one may have been left behind.
                self.renumber(&mut change);
                self.submit_compaction(ready, change);
            }
            Stage::Waiting { then: None, .. } => {
                self.compaction.reclaim.forget_room();
                self.compaction.settled = false;
            }
            stage => self.compaction.stage = stage,
        }
    }
}
