//! [`Backups`]: serves this node's sstables to `beachctl backup`.
//!
//! ```text
//!  begin ─▶ freeze ─▶ flushes ─▶ pin the sstables ─▶ reply: the region's head
//!  part  ─▶ a job in Lane::Maintenance ─▶ reply: its bytes
//! ```
//!
//! A backup without the history pins the same state, but its jobs read the keys instead.
//!
//! The pin is that of a snapshot for a follower, so a backup writes no copy on this node. If the
//! disk has no space for the flushes, a job builds their sstables in memory. Only one backup at a
//! time may hold such sstables.
//!
//! Invariants:
//! - A backup has everything that was applied when it began. It needs no other node.
//! - A backup belongs to one connection, and has at most one open request.
//! - A backup keeps replaced sstables on the disk. It therefore ends with its last part, with its
//!   connection, or after [`IDLE_NS`] without a request.

use super::archive;
use super::commands::value;
use crate::requests::context::Context;
use crate::requests::table::{Slot, Ticket};
use crate::requests::tasks::{self, with};
use beachdb_base::backup::{BackupRead, PART_BYTES, RegionHead};
use beachdb_base::{LogIndex, Membership, Nanos, RegionId};
use beachdb_engine::LiveKeys;
use beachdb_engine::snapshot::SnapshotBody;
use beachdb_env::Lane;
use beachdb_proto::{Effect, ErrorCode, Refusal, Response};
use beachdb_store::kv::SnapshotSource;
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

const MAX_BACKUPS: usize = 4;
/// A pipe to other storage may pause for minutes.
const IDLE_NS: u64 = 600_000_000_000;
const RETRY_MS: u32 = 1_000;

enum Backup {
    /// A task works for this request.
    Working(Ticket),
    /// No request has been open since this time.
    Idle(Source, Nanos),
}

/// The pinned state that a backup reads.
enum Source {
    Tables(SnapshotSource),
    Keys(Box<LiveKeys>),
}

#[derive(Default)]
struct Progress {
    by_connection: BTreeMap<u64, Backup>,
    /// A job builds sstables in memory. It may outlive its backup.
    is_building: bool,
    /// The connection of the last backup with such sstables.
    in_memory: Option<u64>,
}

/// The backups in progress. Their tasks have a clone.
#[derive(Clone, Default)]
pub(crate) struct Backups(Rc<RefCell<Progress>>);

impl Backups {
    /// Admits a request for the head or for a part, or returns its refusal.
    pub fn admit(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        read: BackupRead,
    ) -> Result<(), Refusal> {
        let conn = ticket.origin.conn;
        let bad = |why| Err(Refusal::new(ErrorCode::BadRequest, Effect::None, why));
        let mut progress = self.0.borrow_mut();
        match (read, progress.by_connection.get(&conn)) {
            (_, Some(Backup::Working(_))) => {
                return bad("this connection already waits for a part of its backup");
            }
            (_, None) if !read.begins() => {
                return bad("the backup was interrupted by a lost connection or a long pause; \
                    make a new one");
            }
            (_, None) if progress.by_connection.len() >= MAX_BACKUPS => {
                let message = format!("{MAX_BACKUPS} backups of this node are in progress; retry");
                return Err(cx.retry_later(Effect::None, RETRY_MS, message));
            }
            (BackupRead::Part(at), Some(Backup::Idle(Source::Tables(source), _)))
                if at < source.meta.bytes => {}
            (BackupRead::NextKeys, Some(Backup::Idle(Source::Keys(_), _))) => {}
            _ if read.begins() => {}
            _ => return bad("the backup has no such part, or the offset is after its end"),
        }

        cx.admit(ticket)?;
        let ticket = Rc::clone(ticket);
        let before = progress.by_connection.insert(conn, Backup::Working(Rc::clone(&ticket)));
        drop(progress);

        let backups = self.clone();
        tasks::serve(cx, ticket, async move |ticket| {
            let result = match (read, before) {
                (BackupRead::Part(offset), Some(Backup::Idle(Source::Tables(source), _))) => {
                    read_part(ticket, source, offset).await
                }
                (BackupRead::NextKeys, Some(Backup::Idle(Source::Keys(keys), _))) => {
                    read_keys(ticket, keys).await
                }
                (_, earlier) => {
                    drop(earlier);
                    backups.begin(ticket, read).await
                }
            };
            backups.end_request(ticket, result)
        });
        Ok(())
    }

    /// Keeps the source for the next part, or ends the backup.
    fn end_request(&self, ticket: &Slot, result: Part) -> Result<Response, Refusal> {
        // After a cancelled request, the connection may have begun another backup.
        if !ticket.is_open() {
            return result.map(|(response, _)| response);
        }
        let by_connection = &mut self.0.borrow_mut().by_connection;
        by_connection.remove(&ticket.origin.conn);
        let (response, source) = result?;
        if let Some(source) = source {
            by_connection.insert(ticket.origin.conn, Backup::Idle(source, with(|cx| cx.now)));
        }
        Ok(response)
    }

    /// Pins everything that is applied now, and replies with its head.
    async fn begin(&self, ticket: &Slot, read: BackupRead) -> Part {
        let (frozen, position) = with(|cx| {
            cx.replica.machine_mut().freeze();
            cx.replica.machine_mut().maintain(cx.now, false);
            (cx.replica.machine().applied().0, archive::position(&cx.replica))
        });
        let source = match tasks::until(|cx| flushed(cx, frozen)).await {
            // The keys can also be read from the memtables that a full disk keeps.
            _ if read == BackupRead::BeginKeys => {
                Some(Source::Keys(with(|cx| cx.replica.machine().live_keys()).into()))
            }
            Ok(()) => with(pin).map(Source::Tables),
            Err(no_space) => {
                self.build_in_memory(ticket, frozen, no_space).await?.map(Source::Tables)
            }
        };

        with(|cx| {
            let Some((index, head)) = source.as_ref().and_then(|it| head_of(cx, it)) else {
                let message = "this node has no data yet; use a member of the cluster";
                return Err(ticket.refusal(ErrorCode::BadRequest, message));
            };
            let by = cx.logged_name(ticket.caller());
            log::info!("backup: begins last_seq={} bytes={} by={by:?}", head.last_seq, head.bytes);

            let mut reply = Vec::new();
            if read == BackupRead::BeginBase {
                let Some(position) = position.filter(|it| it.index == index) else {
                    return Err(cx.retry_later(Effect::None, RETRY_MS, "this node is catching up"));
                };
                reply = position.encode();
            }
            reply.extend(head.encode());
            let seq = head.last_seq;
            Ok((Response::Value { seq, applied: seq, value: reply.into() }, source))
        })
    }

    /// Builds the sstables for which the disk has no space.
    async fn build_in_memory(
        &self,
        ticket: &Slot,
        through: LogIndex,
        no_space: String,
    ) -> Result<Option<SnapshotSource>, Refusal> {
        let conn = ticket.origin.conn;
        let is_taken = {
            let Progress { by_connection, is_building, in_memory } = &*self.0.borrow();
            *is_building
                || in_memory.is_some_and(|it| it != conn && by_connection.contains_key(&it))
        };
        if is_taken {
            let message = "this node has a full disk, and serves one backup at a time; retry";
            return Err(with(|cx| cx.retry_later(Effect::None, RETRY_MS, message)));
        }

        let members = with(|cx| cx.replica.rows().members_at(through).cloned());
        let Some(members) = members.filter(|(_, all)| !all.is_empty()) else { return Ok(None) };
        let build = with(|cx| cx.replica.machine().unflushed_snapshot(through));
        let build = build.ok_or_else(|| ticket.refusal(ErrorCode::NoSpace, no_space))?;

        self.0.borrow_mut().in_memory = Some(conn);
        self.0.borrow_mut().is_building = true;
        let built = tasks::job(Lane::Flush, || build.run()).await;
        self.0.borrow_mut().is_building = false;
        let files = built.map_err(|error| ticket.read_error(error))?;
        Ok(Some(SnapshotSource::new(files, members)))
    }

    pub fn tick(&mut self, cx: &Context) {
        let is_over =
            |it: &Backup| matches!(it, Backup::Idle(_, since) if cx.now.since(*since) >= IDLE_NS);
        self.0.borrow_mut().by_connection.retain(|_, backup| !is_over(backup));
    }

    pub fn drop_cancelled(&mut self) {
        let is_cancelled = |it: &Backup| matches!(it, Backup::Working(ticket) if !ticket.is_open());
        self.0.borrow_mut().by_connection.retain(|_, backup| !is_cancelled(backup));
    }

    pub fn connection_closed(&mut self, conn: u64) {
        self.0.borrow_mut().by_connection.remove(&conn);
    }
}

/// The reply to a request, and the source of the parts that remain.
type Part = Result<(Response, Option<Source>), Refusal>;

async fn read_part(ticket: &Slot, source: SnapshotSource, offset: u64) -> Part {
    let left = source.meta.bytes - offset;
    let read = source.read(offset, left.min(PART_BYTES as u64) as usize);
    let source = (left > PART_BYTES as u64).then_some(Source::Tables(source));

    let part = tasks::job(Lane::Maintenance, read).await;
    let (part, _) = part.map_err(|error| ticket.read_error(error))?;
    Ok((with(|cx| value(cx, part)), source))
}

async fn read_keys(ticket: &Slot, mut keys: Box<LiveKeys>) -> Part {
    loop {
        let (slice, rest) = tasks::job(Lane::Maintenance, || (keys.next_slice(), keys)).await;
        match slice.map_err(|error| ticket.read_error(error))? {
            // An empty reply would end the download.
            Some(bytes) if bytes.is_empty() => keys = rest,
            Some(bytes) => return Ok((with(|cx| value(cx, bytes)), Some(Source::Keys(rest)))),
            None => return Ok((with(|cx| value(cx, Bytes::new())), None)),
        }
    }
}

/// Whether everything up to this entry is in sstables, or why it cannot be; `None` until then.
pub(super) fn flushed(cx: &Context, through: LogIndex) -> Option<Result<(), String>> {
    let machine = cx.replica.machine();
    if machine.flushed_applied().0 >= through {
        return Some(Ok(()));
    }
    let reason = machine.read_only_reason()?;
    Some(Err(format!("the data in memory cannot be flushed: {reason}")))
}

/// Pins the sstables of the last flush.
fn pin(cx: &mut Context) -> Option<SnapshotSource> {
    let members = cx.replica.durable_membership().filter(|(_, all)| !all.is_empty())?.clone();
    cx.replica.machine_mut().file_snapshot(members)
}

/// The last entry of a source, and its head.
fn head_of(cx: &Context, source: &Source) -> Option<(LogIndex, RegionHead)> {
    let (description, members): (Vec<u8>, &(LogIndex, Membership)) = match source {
        Source::Tables(source) => (source.meta.body.to_vec(), &source.meta.membership),
        Source::Keys(keys) => {
            let body = keys.description();
            let members = cx.replica.rows().members_at(body.applied_index);
            (body.encode(), members.filter(|(_, all)| !all.is_empty())?)
        }
    };

    let body = SnapshotBody::decode(&description).ok()?;
    let regions = cx.replica.rows().regions();
    let head = RegionHead {
        region: regions.id().unwrap_or(RegionId::FIRST),
        range: regions.range().clone(),
        cluster_id: cx.replica.identity().cluster_id.clone(),
        last_seq: body.last_seq,
        bytes: body.stream_bytes(),
        members: members.clone(),
        description,
    };
    Some((body.applied_index, head))
}
