//! [`Maintenance`]: an operator's commands about the files of a running node: a checkpoint, a check
//! of every block, and the compaction of a range.
//!
//! ```text
//!  ADMIN checkpoint ─▶ freeze ─▶ flushes, until the last applied entry is durable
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

use super::backup::flushed;
use super::commands;
use super::commands::refusal;
use crate::identity;
use crate::replica::Phase;
use crate::replica::disk::region_dirs::REGIONS_DIR;
use crate::requests::context::Context;
use crate::requests::table::{State, Ticket};
use crate::requests::tasks::{self, with};
use beachdb_base::{LogIndex, Nanos};
use beachdb_engine::Scrub;
use beachdb_engine::checkpoint::{Checkpoint, CheckpointError, CheckpointStep, Origin};
use beachdb_env::{Lane, RESERVE_FILE_NAME};
use beachdb_proto as proto;
use beachdb_proto::documents::{self, Verify};
use beachdb_proto::{ErrorCode, Refusal, Response};
use beachdb_wal::LogKind;
use std::cell::RefCell;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

/// When an operator should retry while another checkpoint or check runs.
const RETRY_MS: u32 = 1_000;
/// The names of the node's own files. A checkpoint must not be inside them.
const OWN_NAMES: [&str; 6] =
    ["engine", "raft", REGIONS_DIR, identity::NAME, identity::LOCK_NAME, RESERVE_FILE_NAME];

/// The last checkpoint and the last check, for STATUS. Their tasks update them.
#[derive(Default)]
pub(crate) struct Maintenance {
    checkpoint: Option<Rc<RefCell<documents::Checkpoint>>>,
    verify: Option<Rc<RefCell<Verify>>>,
}

/// Whether the command still runs: its task holds the other reference to the status.
fn is_running<T>(status: &Rc<T>) -> bool {
    Rc::strong_count(status) > 1
}

impl Maintenance {
    pub fn is_checkpointing(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(is_running)
    }

    pub fn checkpoint_status(&self) -> Option<documents::Checkpoint> {
        Some(self.checkpoint.as_ref()?.borrow().clone())
    }

    pub fn verify_status(&self) -> Option<Verify> {
        Some(self.verify.as_ref()?.borrow().clone())
    }

    /// ADMIN checkpoint arrived.
    pub fn checkpoint(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        dir: &str,
    ) -> Result<(), Refusal> {
        let dir = target(dir, cx.replica.config().root()).map_err(refusal)?;
        if let Some(other) = self.checkpoint.as_ref().filter(|it| is_running(it)) {
            let message = format!("another checkpoint is in progress: {}", other.borrow().dir);
            return Err(cx.retry_later(proto::Effect::NotApplied, RETRY_MS, message));
        }
        // Use the members at the applied entry, because a node that was just added may have flushed
        // nothing yet.
        let members = cx.replica.rows().members_at(cx.replica.machine().applied().0);
        if members.is_none_or(|(_, members)| members.is_empty()) {
            let why = "this node is not a member of a cluster yet: there is nothing to copy";
            return Err(refusal(why));
        }
        cx.admit(ticket)?;
        let ticket = Rc::clone(ticket);
        cx.replica.machine_mut().freeze();
        let through = cx.replica.machine().applied().0;
        let by = cx.logged_name(ticket.caller());
        log::info!("checkpoint: begins dir={dir:?} through={through} by={by:?}");
        let status = Rc::new(RefCell::new(documents::Checkpoint {
            dir: dir.display().to_string(),
            state: "flushing".to_owned(),
            ..documents::Checkpoint::default()
        }));
        self.checkpoint = Some(Rc::clone(&status));

        ticket.set_state(State::Started);
        let late = "the deadline passed, but the checkpoint continues; STATUS reports its progress";
        ticket.late_message.set(Some(late.into()));
        let began = cx.now;
        tasks::serve(cx, ticket, async move |_| {
            let made = make_checkpoint(&dir, through, began, &status).await;
            report_checkpoint(&dir, made, began, &mut status.borrow_mut())
        });
        Ok(())
    }

    /// ADMIN compact arrived.
    pub fn compact(&mut self, cx: &mut Context, ticket: &Ticket, (start, end): (&[u8], &[u8])) {
        cx.replica.machine_mut().compact(start, (!end.is_empty()).then_some(end));
        log::info!("compaction: requested by an operator");
        if start.is_empty() && end.is_empty() {
            cx.replica.purge_log(cx.now, &mut cx.out);
        }
        cx.finish(ticket, commands::done(cx));
        cx.replica.machine_mut().maintain(cx.now, false);
    }

    /// ADMIN verify arrived.
    pub fn verify(&mut self, cx: &mut Context, ticket: &Ticket, rate: u64) -> Result<(), Refusal> {
        if self.verify.as_ref().is_some_and(is_running) {
            let message = "a check of all files is already running; STATUS reports its progress";
            return Err(cx.retry_later(proto::Effect::NotApplied, RETRY_MS, message));
        }
        let log_dir = cx.replica.config().dir.join("raft");
        let scrub = cx.replica.machine().scrub(Some((LogKind::RaftLog, log_dir)));
        let rate = (rate > 0).then_some(rate);
        log::info!("verify: begins bytes={}", scrub.report().total_bytes);
        let report = scrub.report().clone();
        let status = Rc::new(RefCell::new(Verify { done: false, rate, ms: 0, report }));
        self.verify = Some(Rc::clone(&status));
        tasks::spawn(cx, check_files(Box::new(scrub), status));
        cx.finish(ticket, commands::done(cx));
        Ok(())
    }
}

fn is_stopping(cx: &Context) -> bool {
    cx.replica.phase() != Phase::Running
}

fn ms_since(began: Nanos) -> u64 {
    with(|cx| cx.now.since(began)) / 1_000_000
}

/// Waits until everything up to the entry `through` is durable, and copies it.
async fn make_checkpoint(
    dir: &Path,
    through: LogIndex,
    began: Nanos,
    status: &RefCell<documents::Checkpoint>,
) -> Result<Checkpoint, (ErrorCode, String)> {
    let shutting_down = || (ErrorCode::ShuttingDown, "the server is shutting down".to_owned());
    let flush = tasks::until(|cx| match is_stopping(cx) {
        true => Some(Err(shutting_down())),
        false => Some(flushed(cx, through)?.map_err(|why| (ErrorCode::NoSpace, why))),
    });
    flush.await?;

    let work = with(|cx| {
        let members = cx.replica.durable_membership().filter(|(_, all)| !all.is_empty())?.clone();
        let origin = Origin {
            cluster_id: cx.replica.identity().cluster_id.clone(),
            cluster: cx.replica.cluster_uid(),
            replica: cx.replica.id(),
            members,
        };
        Some(cx.replica.machine().checkpoint(dir.to_owned(), Some(origin)))
    });
    let no_files = || (ErrorCode::BadRequest, "this node has no files to copy".to_owned());
    let mut work = Box::new(work.ok_or_else(no_files)?);

    loop {
        {
            let status = &mut *status.borrow_mut();
            status.state = "copying".to_owned();
            (status.done_bytes, status.bytes) = work.progress();
            status.ms = ms_since(began);
        }
        work = match tasks::job(Lane::Checkpoint, move || work.step()).await {
            CheckpointStep::More(_) if with(|cx| is_stopping(cx)) => return Err(shutting_down()),
            CheckpointStep::More(work) => work,
            CheckpointStep::Done(made) => return Ok(*made),
            CheckpointStep::Failed(error) => return Err((code_of(&error), error.to_string())),
        };
    }
}

/// Reports the end of a checkpoint to the log and to STATUS. Returns the reply.
fn report_checkpoint(
    dir: &Path,
    made: Result<Checkpoint, (ErrorCode, String)>,
    began: Nanos,
    status: &mut documents::Checkpoint,
) -> Result<Response, Refusal> {
    status.ms = ms_since(began);
    let Checkpoint { dir, description, linked, copied_bytes } =
        made.map_err(|(code, message)| {
            log::warn!("checkpoint: failed dir={dir:?} reason={message:?}");
            status.state = "failed".to_owned();
            status.error = Some(message.clone());
            Refusal::new(code, proto::Effect::NotApplied, message)
        })?;

    let index = description.applied.0;
    let seq = description.last_seq;
    log::info!(
        "checkpoint: done dir={dir:?} entry={index} linked={linked} copied_bytes={copied_bytes}"
    );
    status.state = "done".to_owned();
    status.done_bytes = description.bytes;
    status.bytes = description.bytes;
    status.applied = Some(index.0);
    status.last_seq = Some(seq.0);
    Ok(Response::Written { index, first_seq: seq, last_seq: seq })
}

/// Checks all files in steps, with the pauses that its rate needs.
async fn check_files(mut scrub: Box<Scrub>, status: Rc<RefCell<Verify>>) {
    let began = with(|cx| cx.now);
    let rate = status.borrow().rate;
    while !with(|cx| is_stopping(cx)) {
        let rest_ns;
        (rest_ns, scrub) =
            tasks::job(Lane::Maintenance, move || (scrub.step_at(rate), scrub)).await;
        let (report, ms) = (scrub.report(), ms_since(began));
        status.replace(Verify { done: rest_ns.is_none(), rate, ms, report: report.clone() });

        match (rest_ns, report.damaged) {
            (Some(ns), _) => tasks::sleep_until(with(|cx| cx.now.plus(ns))).await,
            (None, 0) => {
                log::info!("verify: no damage bytes={} ms={ms}", report.bytes);
                return with(|cx| cx.replica.read_faults_mut().all_sound_since(began));
            }
            (None, n) => {
                return log::error!(
                    "verify: files are damaged or cannot be read, STATUS lists them files={n} ms={ms}"
                );
            }
        }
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
