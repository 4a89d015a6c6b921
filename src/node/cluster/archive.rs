//! [`ArchiveReads`]: serves this node's log to `beachctl backup --follow`.
//!
//! Invariant: the node offers only entries that it has applied. They are committed, so it needs no
//! other node, and any member gives the same bytes.

use super::commands::value;
use crate::replica::Replica;
use crate::requests::context::Context;
use crate::requests::table::Ticket;
use crate::requests::tasks::{self, with};
use beachdb_base::LogIndex;
use beachdb_base::archive::{ArchiveRead, Fingerprint, LogState, PAGE_BYTES, Position, put_entry};
use beachdb_env::Lane;
use beachdb_proto::{Effect, ErrorCode, Refusal};
use beachdb_raft::{LogView, ReadEntries};
use beachdb_raft_log::RaftLogError;
use bytes::Bytes;
use std::rc::Rc;

const MAX_JOBS: usize = 4;
const RETRY_MS: u32 = 100;

#[derive(Default)]
pub(crate) struct ArchiveReads {
    /// The task of each page that is being read holds a reference.
    pages: Rc<()>,
}

impl ArchiveReads {
    /// An error is the reply.
    pub fn admit(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        read: ArchiveRead,
    ) -> Result<(), Refusal> {
        let refusal = |why| Err(Refusal::new(ErrorCode::BadRequest, Effect::None, why));
        if cx.replica.machine().applied().0 == LogIndex::ZERO {
            return Err(cx.retry_later(Effect::None, RETRY_MS, "this node has no data yet"));
        }
        match read {
            ArchiveRead::Report(report) => {
                cx.replica.archiver_reports(cx.now, report);
                let Some(state) = log_state(&cx.replica) else {
                    return Err(cx.retry_later(Effect::None, RETRY_MS, "this node is catching up"));
                };
                cx.finish(ticket, value(cx, state.encode()));
                Ok(())
            }
            ArchiveRead::Entries { uid, .. } if uid != cx.replica.cluster_uid() => {
                refusal("this node belongs to another cluster")
            }
            ArchiveRead::Entries { from, through, .. } => {
                if from > through || through > last_offered(&cx.replica) {
                    return refusal("this node has not applied these entries");
                }
                self.read_page(cx, ticket, from, through)
            }
        }
    }

    fn read_page(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        from: LogIndex,
        through: LogIndex,
    ) -> Result<(), Refusal> {
        if Rc::strong_count(&self.pages) > MAX_JOBS {
            let message = "this node is reading its log for other archivers; retry";
            return Err(cx.retry_later(Effect::None, RETRY_MS, message));
        }
        cx.admit(ticket)?;

        let read = read_job(&cx.replica, from, through);
        let place = Rc::clone(&self.pages);
        tasks::serve(cx, Rc::clone(ticket), async move |_| {
            let page = tasks::job(Lane::Maintenance, || encode_page(read)).await;
            drop(place);
            Ok(with(|cx| value(cx, page)))
        });
        Ok(())
    }
}

fn last_offered(replica: &Replica) -> LogIndex {
    if beachdb_base::planted!(ArchivesUncommitted) {
        return replica.log().last().0;
    }
    replica.machine().applied().0
}

/// The state after the last applied entry; `None` until a restart has replayed the entries of the
/// stored sum.
pub(super) fn position(replica: &Replica) -> Option<Position> {
    let (index, checksum) = (replica.machine().applied().0, &replica.apply.checksum);
    Some(Position {
        uid: replica.cluster_uid(),
        index,
        revision: replica.machine().last_seq(),
        unix_ms: replica.env().clock.wall_ms().unwrap_or_default(),
        fingerprint: Fingerprint { origin: checksum.origin(), sum: checksum.mark_at(index)?.sum },
    })
}

fn log_state(replica: &Replica) -> Option<LogState> {
    let mut applied = position(replica)?;
    if beachdb_base::planted!(ArchivesUncommitted) {
        let later = replica.log().entries(applied.index.next(), last_offered(replica), usize::MAX);
        for entry in later.unwrap_or_default() {
            applied.index = entry.index;
            applied.fingerprint.add(entry.index, &entry.payload);
        }
    }

    let range = replica.rows().regions().range();
    let members = replica.raft().membership().members();
    let addresses = members.filter_map(|member| replica.client_address(member.replica.node));
    Some(LogState {
        applied,
        has_leader: replica.raft().leader().is_some(),
        is_split: !range.start.is_empty() || !range.end.is_empty(),
        members: addresses.map(str::to_owned).collect(),
    })
}

/// The job that returns the first entries of a range, from memory or from the disk.
fn read_job(replica: &Replica, from: LogIndex, through: LogIndex) -> ReadEntries<RaftLogError> {
    let log = replica.log();
    if from < log.first_index() {
        return Box::new(move || Err(RaftLogError::Released { lo: from }));
    }
    match log.entries(from, through, PAGE_BYTES) {
        Some(entries) => Box::new(|| Ok(entries)),
        // Entries that have left memory are durable. Later ones may not be.
        None => log.read_job(from, through.min(replica.io.durable.to()), PAGE_BYTES),
    }
}

/// An empty page makes the archiver ask another member, and then take a new base.
fn encode_page(read: ReadEntries<RaftLogError>) -> Bytes {
    let entries = match read() {
        Ok(entries) => entries,
        Err(RaftLogError::Released { .. }) => Vec::new(),
        Err(error) => {
            log::warn!("log: cannot read entries for an archiver error={:?}", error.to_string());
            Vec::new()
        }
    };

    let mut page = Vec::new();
    for entry in entries {
        put_entry(&mut page, entry.term, &entry.payload);
        if page.len() >= PAGE_BYTES {
            break;
        }
    }
    page.into()
}
