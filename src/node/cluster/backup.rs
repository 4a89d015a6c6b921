//! [`Backups`]: serves this node's sstables to `beachctl backup`.
//!
//! ```text
//!  begin ─▶ freeze ─▶ flushes ─▶ pin the sstables ─▶ reply: the region's head
//!  piece ─▶ a job in Lane::Checkpoint ─▶ reply: its bytes
//! ```
//!
//! The pin is that of a snapshot for a follower, so a backup writes no copy on this node.
//!
//! Invariants:
//! - A backup has everything that was applied when it began. It needs no other node.
//! - A backup belongs to one connection, and has at most one open request.
//! - A backup keeps replaced sstables on the disk. It therefore ends with its last piece, with its
//!   connection, or after [`IDLE_NS`] without a request.

use crate::replica::jobs::JobOwner;
use crate::replica::machine::SnapshotSource;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::backup::{BackupRead, PIECE_BYTES, RegionHead};
use beachdb_base::{LogIndex, Nanos, RegionId, SequenceNumber};
use beachdb_engine::snapshot::SnapshotBody;
use beachdb_env::{Completion, JobId, Lane};
use beachdb_proto::internal::{Refusal, Reply};
use beachdb_proto::{Effect, ErrorCode, Response};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;

const MAX_BACKUPS: usize = 4;
/// A pipe to other storage may pause for minutes.
const IDLE_NS: u64 = 600_000_000_000;
const RETRY_MS: u32 = 1_000;

enum Backup {
    /// Until everything up to this entry is in sstables.
    Flushing(Ticket, LogIndex),
    /// Since this time.
    Idle(Box<dyn SnapshotSource>, Nanos),
    /// The source is `None` while the last piece is read.
    Reading(Ticket, JobId, Option<Box<dyn SnapshotSource>>),
}

/// The backups in progress, by connection.
#[derive(Default)]
pub(crate) struct Backups(BTreeMap<u64, Backup>);

fn value(value: Bytes, applied: SequenceNumber) -> Reply {
    Reply::Done(Response::Value { seq: applied, applied, value })
}

impl Backups {
    /// An error is the reply.
    pub fn admit(
        &mut self,
        cx: &mut Context,
        arrival: &Arrival,
        read: BackupRead,
    ) -> Result<(), Refusal> {
        let conn = arrival.origin.conn;
        let bad = |why| Err(Refusal::new(ErrorCode::BadRequest, Effect::None, why));
        let next = match (read, self.0.get(&conn)) {
            (_, Some(Backup::Flushing(..) | Backup::Reading(..))) => {
                return bad("this connection already waits for a part of its backup");
            }
            (BackupRead::Begin, None) if self.0.len() >= MAX_BACKUPS => {
                let message = format!("{MAX_BACKUPS} backups of this node are in progress; retry");
                return Err(cx.admission.busy(Effect::None, BusyReason::Turn, RETRY_MS, message));
            }
            (BackupRead::Begin, _) => {
                let ticket = cx.admission.admit(cx.now, arrival)?;
                cx.replica.machine_mut().freeze();
                cx.replica.machine_mut().maintain(cx.now, false);
                Backup::Flushing(ticket, cx.replica.machine().applied().0)
            }
            (BackupRead::Piece(_), None) => {
                return bad("the backup was interrupted by a lost connection or a long pause; \
                            make a new one");
            }
            (BackupRead::Piece(offset), Some(Backup::Idle(source, _))) => {
                let Some(left @ 1..) = source.meta().bytes.checked_sub(offset) else {
                    return bad("the offset is after the end of the backup");
                };
                let ticket = cx.admission.admit(cx.now, arrival)?;
                let read = source.read(offset, left.min(PIECE_BYTES as u64) as usize);
                let job = cx.replica.jobs().spawn(JobOwner::of::<Self>(), Lane::Checkpoint, read);
                let source = match self.0.remove(&conn) {
                    Some(Backup::Idle(source, _)) if left > PIECE_BYTES as u64 => Some(source),
                    _ => None,
                };
                Backup::Reading(ticket, job, source)
            }
        };
        self.0.insert(conn, next);
        Ok(())
    }

    /// Answers the backups whose flush has ended, or cannot end.
    pub fn end_turn(&mut self, cx: &mut Context) {
        if self.0.is_empty() {
            return;
        }
        let machine = cx.replica.machine();
        let durable = machine.durable_applied().0;
        let stuck = machine.read_only_reason().map(str::to_owned);
        let is_over = |_: &u64, backup: &mut Backup| matches!(backup, Backup::Flushing(_, through) if *through <= durable || stuck.is_some());
        for (conn, backup) in self.0.extract_if(.., is_over).collect::<Vec<_>>() {
            let Backup::Flushing(ticket, through) = backup else { continue };
            let response = if let Some(reason) = stuck.as_ref().filter(|_| through > durable) {
                let message = format!("the data in memory cannot be flushed: {reason}");
                ticket.refusal(ErrorCode::NoSpace, message).into()
            } else if let Some((head, source)) = pin(cx) {
                log::info!("backup: begins last_seq={} bytes={}", head.last_seq, head.bytes);
                self.0.insert(conn, Backup::Idle(source, cx.now));
                value(head.encode().into(), head.last_seq)
            } else {
                let message = "this node has no data yet; use a member of the cluster";
                ticket.refusal(ErrorCode::BadRequest, message).into()
            };
            cx.end(&ticket, response);
        }
    }
}

/// Pins the sstables of the last flush.
fn pin(cx: &mut Context) -> Option<(RegionHead, Box<dyn SnapshotSource>)> {
    let members = cx.replica.durable_membership().filter(|(_, all)| !all.is_empty())?.clone();
    let source = cx.replica.machine_mut().file_snapshot(members.clone())?;
    let meta = source.meta();
    let regions = cx.replica.rows().regions();
    let head = RegionHead {
        region: regions.id().unwrap_or(RegionId::FIRST),
        range: regions.range().clone(),
        cluster_id: cx.replica.identity().cluster_id.clone(),
        last_seq: SnapshotBody::decode(&meta.body).ok()?.last_seq,
        bytes: meta.bytes,
        members,
        description: meta.body.to_vec(),
    };
    Some((head, source))
}

impl Feature for Backups {
    fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        let wakeup = |backup: &Backup| match backup {
            Backup::Idle(_, since) => Some(since.plus(IDLE_NS)),
            Backup::Flushing(_, through) => {
                (*through <= cx.replica.machine().durable_applied().0).then_some(Nanos::ZERO)
            }
            Backup::Reading(..) => None,
        };
        self.0.values().filter_map(wakeup).min()
    }

    fn tick(&mut self, cx: &mut Context) {
        self.0.retain(
            |_, it| !matches!(it, Backup::Idle(_, since) if cx.now.since(*since) >= IDLE_NS),
        );
    }

    fn expire(&mut self, cx: &mut Context) -> Nanos {
        let mut earliest = Nanos::MAX;
        self.0.retain(|_, backup| match backup {
            Backup::Flushing(ticket, _) | Backup::Reading(ticket, ..)
                if ticket.deadline <= cx.now =>
            {
                let expired = ticket.expired(cx.now, Effect::None);
                cx.end(ticket, expired);
                false
            }
            Backup::Flushing(ticket, _) | Backup::Reading(ticket, ..) => {
                earliest = earliest.min(ticket.deadline);
                true
            }
            Backup::Idle(..) => true,
        });
        earliest
    }

    fn job_done(&mut self, cx: &mut Context, done: Completion) {
        let is_done =
            |_: &u64, it: &mut Backup| matches!(it, Backup::Reading(_, job, _) if *job == done.id);
        let Some((conn, Backup::Reading(ticket, _, source))) =
            self.0.extract_if(.., is_done).next()
        else {
            return;
        };
        let piece = done.output.downcast::<io::Result<(Bytes, u32)>>().expect("a piece");
        let response = match *piece {
            Ok((piece, _)) => {
                self.0.extend(source.map(|source| (conn, Backup::Idle(source, cx.now))));
                value(piece, cx.replica.machine().last_seq())
            }
            Err(error) => ticket.refusal(ErrorCode::ReadError, error.to_string()).into(),
        };
        cx.end(&ticket, response);
    }

    fn connection_closed(&mut self, cx: &mut Context, conn: u64) {
        if let Some(Backup::Flushing(ticket, _) | Backup::Reading(ticket, ..)) =
            self.0.remove(&conn)
        {
            cx.admission.finish(&ticket);
        }
    }
}
