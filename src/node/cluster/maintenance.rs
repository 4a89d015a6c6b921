//! [`Maintenance`]: an operator's commands about the files of a running node: a checkpoint, a check
//! of every block, and the compaction of a range.
//!
//! ```text
//!  ADMIN checkpoint ─▶ freeze ─▶ flushes, until durable_applied >= the target
//!                   ─▶ pin ─▶ step, step, … in Lane::Checkpoint ─▶ reply
//!  ADMIN verify     ─▶ reply; pin ─▶ step, pause for the rate, step, … in Lane::Maintenance
//!                   ─▶ STATUS shows the result
//! ```
//!
//! Each command concerns this node alone, whether it leads or not. One checkpoint and one check run
//! at a time, and a second one gets `BUSY`. Their steps are bounded, so other jobs wait only
//! briefly, such as the creation of spare log segments in the lane of checks. A checkpoint has its
//! own lane, because its target file system may be slow or hang. The engine runs compactions
//! itself, and merges a new request into a running one. STATS shows their progress.
//!
//! Invariants:
//! - A checkpoint holds everything that was applied when it was asked for. Its membership is the
//!   one in force at its last entry.
//! - A failure is reported to the client that asked, and in STATUS; the node continues. A
//!   checkpoint is completed even if its client no longer waits (the deadline passed, or the
//!   connection closed).
//! - A check never stops at damage. It counts and logs the damage, with the file and the offset.
//! - When the node stops, the running step finishes, and no other one begins. A checkpoint then
//!   leaves the same files as after a crash.
//!
//! What it does not do: repair. A member whose copy is damaged gives it up (`beachd rejoin`).

use super::commands;
use super::split::refusal;
use crate::identity;
use crate::replica::Phase;
use crate::replica::disk::region_dirs::REGIONS_DIR;
use crate::replica::jobs::JobOwner;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::{LogIndex, Nanos};
use beachdb_engine::checkpoint::{
    Checkpoint, CheckpointError, CheckpointStep, CheckpointWork, Origin,
};
use beachdb_engine::{Scrub, ScrubReport};
use beachdb_env::{Completion, JobId, Lane, RESERVE_FILE_NAME};
use beachdb_proto as proto;
use beachdb_proto::Refusal;
use beachdb_proto::{ErrorCode, Response};
use serde::Serialize;
use std::path::{Component, Path, PathBuf};

/// When an operator should retry while another checkpoint or check runs.
const RETRY_MS: u32 = 1_000;
/// The names of the node's own files. A checkpoint must not be inside them.
const OWN_NAMES: [&str; 6] =
    ["engine", "raft", REGIONS_DIR, identity::NAME, identity::LOCK_NAME, RESERVE_FILE_NAME];

/// The last checkpoint, for STATUS.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CheckpointStatus {
    /// The directory of the checkpoint.
    pub dir: String,
    /// `flushing`, `copying`, `done`, or `failed`.
    pub state: &'static str,
    /// Why it failed.
    pub error: Option<String>,
    /// The last entry in it, when it is done.
    pub applied: Option<u64>,
    /// The last sequence number in it, when it is done.
    pub last_seq: Option<u64>,
    /// Bytes of the sstables in it so far.
    pub done_bytes: u64,
    /// Bytes of all its sstables; 0 before they are known.
    pub bytes: u64,
    /// Milliseconds it took, so far.
    pub ms: u64,
}

/// The last check of all files, for STATUS.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct VerifyStatus {
    /// Whether it is over.
    pub done: bool,
    /// The limit on the bytes that it reads per second; `null`: no limit.
    pub rate: Option<u64>,
    /// Milliseconds it took, so far.
    pub ms: u64,
    /// What it read, and what it found.
    #[serde(flatten)]
    pub report: ScrubReport,
}

/// The checkpoint and the check that run, and the last ones for STATUS.
#[derive(Default)]
pub(crate) struct Maintenance {
    checkpoint: Option<Checkpointing>,
    verify: Option<Verifying>,
    last_checkpoint: Option<CheckpointStatus>,
    last_verify: Option<VerifyStatus>,
}

struct Checkpointing {
    ticket: Ticket,
    dir: PathBuf,
    began: Nanos,
    stage: Stage,
}

enum Stage {
    /// Until everything up to this entry is durable.
    Flushing(LogIndex),
    Copying(JobId),
}

struct Verifying {
    began: Nanos,
    rate: Option<u64>,
    next: Next,
}

enum Next {
    Step(JobId),
    /// The check pauses until this time, to keep to its rate.
    Pause(Nanos, Box<Scrub>),
}

/// The output of one step of a check.
struct Scrubbed {
    scrub: Box<Scrub>,
    /// `None`: it was the last one.
    rest_ns: Option<u64>,
}

impl Maintenance {
    pub const fn is_checkpointing(&self) -> bool {
        self.checkpoint.is_some()
    }

    pub fn checkpoint_status(&self) -> Option<CheckpointStatus> {
        self.last_checkpoint.clone()
    }

    pub fn verify_status(&self) -> Option<VerifyStatus> {
        self.last_verify.clone()
    }

    /// ADMIN checkpoint arrived.
    pub fn checkpoint(
        &mut self,
        cx: &mut Context,
        arrival: &Arrival,
        dir: &str,
    ) -> Result<(), Refusal> {
        let not_applied = proto::Effect::NotApplied;
        let dir = target(dir, cx.replica.config().root()).map_err(refusal)?;
        if let Some(other) = &self.checkpoint {
            let message = format!("another checkpoint is in progress: {}", other.dir.display());
            return Err(cx.admission.busy(not_applied, BusyReason::Turn, RETRY_MS, message));
        }
        // Use the members at the applied entry, because a node that was just added may have flushed
        // nothing yet.
        let members = cx.replica.rows().members_at(cx.replica.machine().applied().0);
        if members.is_none_or(|(_, members)| members.is_empty()) {
            let why = "this node is not a member of a cluster yet: there is nothing to copy";
            return Err(refusal(why));
        }
        let ticket = cx.admission.admit(cx.now, arrival)?;
        cx.replica.machine_mut().freeze();
        let through = cx.replica.machine().applied().0;
        let by = cx.logged_name(ticket.caller());
        log::info!("checkpoint: begins dir={dir:?} through={through} by={by:?}");
        self.last_checkpoint = Some(CheckpointStatus {
            dir: dir.display().to_string(),
            state: "flushing",
            error: None,
            applied: None,
            last_seq: None,
            done_bytes: 0,
            bytes: 0,
            ms: 0,
        });
        let stage = Stage::Flushing(through);
        self.checkpoint = Some(Checkpointing { ticket, dir, began: cx.now, stage });
        self.advance(cx);
        Ok(())
    }

    /// Continues a paused check, or a checkpoint that waits for its flush. Called every tick and
    /// after every flush.
    pub fn advance(&mut self, cx: &mut Context) {
        if let Some(Verifying { next: Next::Pause(until, _), .. }) = &self.verify
            && *until <= cx.now
        {
            self.continue_verify(cx);
        }
        let Some(checkpointing) = &self.checkpoint else { return };
        let Stage::Flushing(through) = checkpointing.stage else { return };
        if cx.replica.phase() != Phase::Running {
            let message = "the server is shutting down".to_owned();
            return self.checkpoint_failed(cx, ErrorCode::ShuttingDown, message);
        }
        if cx.replica.machine().durable_applied().0 >= through {
            return self.start_copying(cx);
        }
        if let Some(reason) = cx.replica.machine().read_only_reason() {
            let message = format!("the data in memory cannot be flushed: {reason}");
            self.checkpoint_failed(cx, ErrorCode::NoSpace, message);
        }
    }

    fn start_copying(&mut self, cx: &mut Context) {
        let dir = self.checkpoint.as_ref().map(|c| c.dir.clone()).unwrap_or_default();
        let members = cx.replica.durable_membership().filter(|(_, members)| !members.is_empty());
        let origin = members.map(|members| Origin {
            cluster_id: cx.replica.identity().cluster_id.clone(),
            cluster: cx.replica.cluster_uid(),
            replica: cx.replica.id(),
            members: members.clone(),
        });
        match origin.and_then(|origin| cx.replica.machine_mut().checkpoint(dir, origin)) {
            Some(work) => self.submit_checkpoint(cx, Box::new(work)),
            None => {
                let message = "this node has no files to copy".to_owned();
                self.checkpoint_failed(cx, ErrorCode::BadRequest, message);
            }
        }
    }

    fn submit_checkpoint(&mut self, cx: &mut Context, work: Box<CheckpointWork>) {
        let (done, bytes) = work.progress();
        let step = move || work.step();
        let job = cx.replica.jobs().spawn(JobOwner::of::<Self>(), Lane::Checkpoint, step);
        let Some(checkpointing) = &mut self.checkpoint else { return };
        checkpointing.stage = Stage::Copying(job);
        let ms = cx.now.since(checkpointing.began) / 1_000_000;
        if let Some(status) = &mut self.last_checkpoint {
            status.state = "copying";
            status.done_bytes = done;
            status.bytes = bytes;
            status.ms = ms;
        }
    }

    fn checkpoint_failed(&mut self, cx: &mut Context, code: ErrorCode, message: String) {
        let Some(Checkpointing { ticket, dir, began, .. }) = self.checkpoint.take() else {
            return;
        };
        log::warn!("checkpoint: failed dir={dir:?} reason={message:?}");
        if let Some(status) = &mut self.last_checkpoint {
            status.state = "failed";
            status.ms = cx.now.since(began) / 1_000_000;
            status.error = Some(message.clone());
        }
        let response = ticket.refusal(code, message);
        cx.end(&ticket, response);
    }

    fn checkpoint_done(&mut self, cx: &mut Context, done: &Checkpoint) {
        let Some(Checkpointing { ticket, began, .. }) = self.checkpoint.take() else {
            return;
        };
        let Checkpoint { dir, description, linked, copied_bytes } = done;
        let index = description.applied.0;
        let seq = description.last_seq;
        log::info!(
            "checkpoint: done dir={dir:?} entry={index} linked={linked} copied_bytes={copied_bytes}"
        );
        if let Some(status) = &mut self.last_checkpoint {
            status.state = "done";
            status.ms = cx.now.since(began) / 1_000_000;
            status.done_bytes = description.bytes;
            status.bytes = description.bytes;
            status.applied = Some(index.0);
            status.last_seq = Some(seq.0);
        }
        let response = Response::Written { index, first_seq: seq, last_seq: seq };
        cx.end(&ticket, response);
    }

    /// ADMIN compact arrived.
    pub fn compact(&mut self, cx: &mut Context, arrival: &Arrival, (start, end): (&[u8], &[u8])) {
        let response = if cx.replica.machine_mut().compact(start, end) {
            log::info!("compaction: requested by an operator");
            if start.is_empty() && end.is_empty() {
                cx.replica.purge_log(cx.now, &mut cx.out);
            }
            commands::done(cx)
        } else {
            refusal("this node has no files to compact").into()
        };
        cx.reply_unadmitted(arrival, response);
        cx.replica.machine_mut().maintain(cx.now, false);
    }

    /// ADMIN verify arrived.
    pub fn verify(
        &mut self,
        cx: &mut Context,
        arrival: &Arrival,
        rate: u64,
    ) -> Result<(), Refusal> {
        let not_applied = proto::Effect::NotApplied;
        if self.verify.is_some() {
            let message = "a check of all files is already running; STATUS reports its progress";
            return Err(cx.admission.busy(not_applied, BusyReason::Turn, RETRY_MS, message));
        }
        let log_dir = cx.replica.config().dir.join("raft");
        let Some(scrub) = cx.replica.machine_mut().scrub(log_dir) else {
            return Err(refusal("this node has no files to check"));
        };
        let rate = (rate > 0).then_some(rate);
        log::info!("verify: begins bytes={}", scrub.report().total_bytes);
        let report = scrub.report().clone();
        self.last_verify = Some(VerifyStatus { done: false, rate, ms: 0, report });
        let next = Next::Pause(cx.now, Box::new(scrub));
        self.verify = Some(Verifying { began: cx.now, rate, next });
        self.continue_verify(cx);
        cx.reply_unadmitted(arrival, commands::done(cx));
        Ok(())
    }

    fn continue_verify(&mut self, cx: &mut Context) {
        if cx.replica.phase() != Phase::Running {
            self.verify = None;
            return;
        }
        let Some(verifying) = self.verify.take() else { return };
        let Verifying { began, rate, next: Next::Pause(_, mut scrub) } = verifying else { return };
        let step = move || {
            let rest_ns = scrub.step_at(rate);
            Scrubbed { scrub, rest_ns }
        };
        let job = cx.replica.jobs().spawn(JobOwner::of::<Self>(), Lane::Maintenance, step);
        self.verify = Some(Verifying { began, rate, next: Next::Step(job) });
    }
}

/// The path of the checkpoint that an operator calls `dir`.
fn target(dir: &str, data_dir: &Path) -> Result<PathBuf, String> {
    let path: PathBuf =
        Path::new(dir).components().filter(|part| *part != Component::CurDir).collect();
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(format!("{dir}: the path of a checkpoint must not contain `..`"));
    }
    if path.file_name().is_none() {
        return Err(format!("{dir}: the path does not name a new directory"));
    }
    if path.starts_with("~") {
        return Err(format!("{dir}: this node does not expand `~`; write the whole path"));
    }
    let target = data_dir.join(path);
    match OWN_NAMES.iter().find(|name| target.starts_with(data_dir.join(name))) {
        Some(name) => Err(format!("{dir}: the node itself uses {name}; choose another path")),
        None => Ok(target),
    }
}

/// Returns a code that clients do not retry, because each attempt would fill a target that is too
/// small.
fn code_of(error: &CheckpointError) -> ErrorCode {
    match error {
        CheckpointError::Engine(_) if !error.is_disk_full() => ErrorCode::Internal,
        _ => ErrorCode::BadRequest,
    }
}

impl Feature for Maintenance {
    fn next_wakeup(&self, _cx: &Context) -> Option<Nanos> {
        match &self.verify.as_ref()?.next {
            Next::Step(_) => None,
            Next::Pause(until, _) => Some(*until),
        }
    }

    fn tick(&mut self, cx: &mut Context) {
        self.advance(cx);
    }

    /// Answers an operator whose deadline passed during a checkpoint, which continues. Returns the
    /// deadline of an operator who still waits.
    fn expire(&mut self, cx: &mut Context) -> Nanos {
        let Some(Checkpointing { ticket, .. }) = &self.checkpoint else {
            return Nanos::MAX;
        };
        if !cx.admission.is_open(ticket) {
            return Nanos::MAX;
        }
        if ticket.deadline > cx.now {
            return ticket.deadline;
        }
        let message =
            "the deadline passed, but the checkpoint continues; STATUS reports its progress";
        let response = Refusal::new(ErrorCode::DeadlineExceeded, proto::Effect::Unknown, message);
        let ticket = ticket.clone();
        cx.reply(&ticket, response);
        Nanos::MAX
    }

    /// Takes the completion of a step.
    fn job_done(&mut self, cx: &mut Context, done: Completion) {
        if let Some(Checkpointing { stage: Stage::Copying(job), .. }) = &self.checkpoint
            && *job == done.id
        {
            let step = done.output.downcast::<CheckpointStep>().expect("a checkpoint's step");
            match *step {
                CheckpointStep::More(work) if cx.replica.phase() == Phase::Running => {
                    self.submit_checkpoint(cx, work);
                }
                CheckpointStep::More(_) => {
                    let message = "the server is shutting down".to_owned();
                    self.checkpoint_failed(cx, ErrorCode::ShuttingDown, message);
                }
                CheckpointStep::Done(made) => self.checkpoint_done(cx, &made),
                CheckpointStep::Failed(error) => {
                    let code = code_of(&error);
                    self.checkpoint_failed(cx, code, error.to_string());
                }
            }
            return;
        }
        if let Some(Verifying { next: Next::Step(job), began, rate }) = &self.verify
            && *job == done.id
        {
            let began = *began;
            let rate = *rate;
            let scrubbed = done.output.downcast::<Scrubbed>().expect("a check's step");
            let Scrubbed { scrub, rest_ns } = *scrubbed;
            let report = scrub.report().clone();
            let ms = cx.now.since(began) / 1_000_000;
            if let Some(rest_ns) = rest_ns {
                let next = Next::Pause(cx.now.plus(rest_ns), scrub);
                self.verify = Some(Verifying { began, rate, next });
                if rest_ns == 0 {
                    self.continue_verify(cx);
                }
            } else {
                match report.damaged {
                    0 => {
                        log::info!("verify: no damage bytes={} ms={ms}", report.bytes);
                        cx.replica.read_faults_mut().all_sound_since(began);
                    }
                    n => log::error!(
                        "verify: files are damaged or cannot be read, STATUS lists them files={n} ms={ms}"
                    ),
                }
                self.verify = None;
            }
            let done = rest_ns.is_none();
            self.last_verify = Some(VerifyStatus { done, rate, ms, report });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_goes_where_it_can_do_no_harm() {
        let to = |dir: &str| target(dir, Path::new("/data"));
        assert_eq!(to("monday").unwrap(), Path::new("/data/monday"));
        assert_eq!(to("./backups/monday/").unwrap(), Path::new("/data/backups/monday"));
        assert_eq!(to("/backups/monday").unwrap(), Path::new("/backups/monday"));
        for bad in ["", ".", "/", "..", "a/../b", "engine", "engine/x", "/data/raft/x", "LOCK"] {
            to(bad).unwrap_err();
        }
        to("engine2").unwrap();
    }
}
