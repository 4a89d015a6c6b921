//! [`Backups`]: serves this node's sstables to `beachctl backup`.
//!
//! ```text
//!  begin ─▶ freeze ─▶ flushes ─▶ pin the sstables ─▶ reply: the region's head
//!  piece ─▶ a job in Lane::Maintenance ─▶ reply: its bytes
//! ```
//!
//! The pin is that of a snapshot for a follower, so a backup writes no copy on this node. If the
//! disk has no room for the flushes, a job builds their sstables in memory. Only one backup at a
//! time may hold such sstables.
//!
//! Invariants:
//! - A backup has everything that was applied when it began. It needs no other node.
//! - A backup belongs to one connection, and has at most one open request.
//! - A backup keeps replaced sstables on the disk. It therefore ends with its last piece, with its
//!   connection, or after [`IDLE_NS`] without a request.

use crate::replica::jobs::JobOwner;
use crate::replica::machine::{ReadFault, SnapshotSource};
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::backup::{BackupRead, PIECE_BYTES, RegionHead};
use beachdb_base::{LogIndex, Nanos, RegionId, SequenceNumber};
use beachdb_engine::snapshot::SnapshotBody;
use beachdb_env::{Completion, JobId, Lane};
use beachdb_proto::{Effect, ErrorCode, Response};
use beachdb_proto::{Refusal, Reply};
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
    /// The source is `None` while the job builds it, or reads the last piece.
    Reading(Ticket, JobId, Option<Box<dyn SnapshotSource>>),
}

/// The backups in progress.
#[derive(Default)]
pub(crate) struct Backups {
    by_connection: BTreeMap<u64, Backup>,
    /// The job that builds sstables in memory. It may outlive its backup.
    build: Option<JobId>,
    /// The connection of the last backup with such sstables.
    in_memory: Option<u64>,
}

pub(super) fn value(value: Bytes, applied: SequenceNumber) -> Reply {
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
        let next = match (read, self.by_connection.get(&conn)) {
            (_, Some(Backup::Flushing(..) | Backup::Reading(..))) => {
                return bad("this connection already waits for a part of its backup");
            }
            (BackupRead::Begin, None) if self.by_connection.len() >= MAX_BACKUPS => {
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
                let job = cx.replica.jobs().spawn(JobOwner::of::<Self>(), Lane::Maintenance, read);
                let source = match self.by_connection.remove(&conn) {
                    Some(Backup::Idle(source, _)) if left > PIECE_BYTES as u64 => Some(source),
                    _ => None,
                };
                Backup::Reading(ticket, job, source)
            }
        };
        self.by_connection.insert(conn, next);
        Ok(())
    }

    /// Answers the backups whose flush has ended, or cannot end.
    pub fn end_turn(&mut self, cx: &mut Context) {
        if self.by_connection.is_empty() {
            return;
        }
        let machine = cx.replica.machine();
        let durable = machine.durable_applied().0;
        let is_stuck = machine.read_only_reason().is_some();
        let is_over = |_: &u64, backup: &mut Backup| match backup {
            Backup::Flushing(_, through) => *through <= durable || is_stuck,
            _ => false,
        };
        for (_, backup) in self.by_connection.extract_if(.., is_over).collect::<Vec<_>>() {
            let Backup::Flushing(ticket, through) = backup else { continue };
            if through <= durable {
                let source = pin(cx);
                self.begin(cx, &ticket, source);
            } else {
                self.build_in_memory(cx, ticket, through);
            }
        }
    }

    /// Starts the job that builds the sstables for which the disk has no room.
    fn build_in_memory(&mut self, cx: &mut Context, ticket: Ticket, through: LogIndex) {
        let has_memory = self.in_memory.is_some_and(|conn| self.by_connection.contains_key(&conn));
        if has_memory || self.build.is_some() {
            let message = "this node has a full disk, and serves one backup at a time; retry";
            let busy = cx.admission.busy(Effect::None, BusyReason::Turn, RETRY_MS, message);
            return cx.end(&ticket, busy);
        }
        let members = cx.replica.rows().members_at(through).filter(|(_, all)| !all.is_empty());
        let Some(members) = members.cloned() else { return self.begin(cx, &ticket, None) };

        let Some(build) = cx.replica.machine().unflushed_snapshot(through, members) else {
            let reason = cx.replica.machine().read_only_reason().unwrap_or_default();
            let message = format!("the data in memory cannot be flushed: {reason}");
            return cx.end(&ticket, ticket.refusal(ErrorCode::NoSpace, message));
        };
        let job = cx.replica.jobs().spawn(JobOwner::of::<Self>(), Lane::Flush, build);
        self.build = Some(job);
        self.in_memory = Some(ticket.origin.conn);
        self.by_connection.insert(ticket.origin.conn, Backup::Reading(ticket, job, None));
    }

    /// Replies with the head of a backup, and keeps its source for the pieces.
    fn begin(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        source: Option<Box<dyn SnapshotSource>>,
    ) {
        let head = source.as_deref().and_then(|source| head_of(cx, source));
        let (Some(source), Some(head)) = (source, head) else {
            let message = "this node has no data yet; use a member of the cluster";
            return cx.end(ticket, ticket.refusal(ErrorCode::BadRequest, message));
        };

        let by = cx.logged_name(ticket.caller());
        log::info!("backup: begins last_seq={} bytes={} by={by:?}", head.last_seq, head.bytes);
        self.by_connection.insert(ticket.origin.conn, Backup::Idle(source, cx.now));
        cx.end(ticket, value(head.encode().into(), head.last_seq));
    }
}

/// Pins the sstables of the last flush.
fn pin(cx: &mut Context) -> Option<Box<dyn SnapshotSource>> {
    let members = cx.replica.durable_membership().filter(|(_, all)| !all.is_empty())?.clone();
    cx.replica.machine_mut().file_snapshot(members)
}

fn head_of(cx: &Context, source: &dyn SnapshotSource) -> Option<RegionHead> {
    let meta = source.meta();
    let regions = cx.replica.rows().regions();
    Some(RegionHead {
        region: regions.id().unwrap_or(RegionId::FIRST),
        range: regions.range().clone(),
        cluster_id: cx.replica.identity().cluster_id.clone(),
        last_seq: SnapshotBody::decode(&meta.body).ok()?.last_seq,
        bytes: meta.bytes,
        members: meta.membership.clone(),
        description: meta.body.to_vec(),
    })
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
        self.by_connection.values().filter_map(wakeup).min()
    }

    fn tick(&mut self, cx: &mut Context) {
        self.by_connection.retain(
            |_, it| !matches!(it, Backup::Idle(_, since) if cx.now.since(*since) >= IDLE_NS),
        );
    }

    fn expire(&mut self, cx: &mut Context) -> Nanos {
        let mut earliest = Nanos::MAX;
        self.by_connection.retain(|_, backup| match backup {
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
        let is_build = self.build.take_if(|job| *job == done.id).is_some();
        let is_done =
            |_: &u64, it: &mut Backup| matches!(it, Backup::Reading(_, job, _) if *job == done.id);
        let Some((conn, Backup::Reading(ticket, _, source))) =
            self.by_connection.extract_if(.., is_done).next()
        else {
            return;
        };
        if is_build {
            let built = done.output.downcast::<Result<Box<dyn SnapshotSource>, ReadFault>>();
            return match *built.expect("a snapshot") {
                Ok(source) => self.begin(cx, &ticket, Some(source)),
                Err(fault) => {
                    cx.end(&ticket, ticket.refusal(ErrorCode::ReadError, fault.to_string()))
                }
            };
        }

        let piece = done.output.downcast::<io::Result<(Bytes, u32)>>().expect("a piece");
        let response = match *piece {
            Ok((piece, _)) => {
                self.by_connection
                    .extend(source.map(|source| (conn, Backup::Idle(source, cx.now))));
                value(piece, cx.replica.machine().last_seq())
            }
            Err(error) => ticket.refusal(ErrorCode::ReadError, error.to_string()).into(),
        };
        cx.end(&ticket, response);
    }

    fn connection_closed(&mut self, cx: &mut Context, conn: u64) {
        if let Some(Backup::Flushing(ticket, _) | Backup::Reading(ticket, ..)) =
            self.by_connection.remove(&conn)
        {
            cx.admission.finish(&ticket);
        }
    }
}
