//! [`Splits`]: the checks before a split, and its proposal. The [apply
//! step](crate::replica::apply::split) executes it.
//!
//! ```text
//!  any node:    room in the process, free space ─▶ job: can sstables get hard links?
//!  the leader:  check the members ─▶ search the child's keys for those of transactions
//!               ─▶ flush ─▶ hold new writes, apply earlier ones ─▶ check again ─▶ propose
//! ```
//!
//! A check ends after the flush, also on a follower. Flushing in advance shortens the flush during
//! the split, so writes pause for less time.
//!
//! Invariants:
//! - No key of the child was last written by a transaction, because versions, leases, and etcd's
//!   revisions stay with the parent. The search reads a pinned snapshot, and apply reports the
//!   later transactions.
//! - The leader proposes the split only after all earlier writes are committed. So a child has no
//!   uncommitted write, even if `beachd recover` has committed the split.
//!
//! The search runs backwards, so that a refusal names the last such key. A split after that key
//! passes this check. Naming the key is safe, because only admins can split and they may read all
//! keys.

use super::commands::busy;
use super::commands::check_admin_again;
use super::commands::refusal;
use super::maintenance::Maintenance;
use crate::identity::is_cluster_id;
use crate::replica::Phase;
use crate::replica::disk::region_dirs::probe_links;
use crate::requests::Requests;
use crate::requests::admission::Arrival;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::table::Ticket;
use crate::requests::tasks::Promise;
use beachdb_base::batch::WriteBatch;
use beachdb_base::hash::key_hash;
use beachdb_base::limits::{MAX_SCAN_BYTES, MAX_SCAN_ENTRIES};
use beachdb_base::region::{Birth, KeyRange, KeysChange, Region, Split};
use beachdb_base::{
    ClusterUid, LogIndex, Member, MemberRole, Membership, Nanos, NodeId, RegionId, SequenceNumber,
    Term,
};
use beachdb_env::{IoResult, Lane};
use beachdb_proto::{ErrorCode, Opcode, Response, text};
use beachdb_proto::{Refusal, Reply};
use beachdb_raft as raft;
use beachdb_raft::LogView;
use beachdb_store::kv::Machine;
use beachdb_store::kv::{Lookup, ReadFault, SliceRange, VersionedSlice};

/// A refusal shows at most this many bytes of a key, so that their escapes fit into an error
/// message.
const SHOWN_KEY_BYTES: usize = 180;

/// A check or a split that an operator waits for.
#[derive(Debug)]
struct SplitRequest {
    ticket: Ticket,
    key: Vec<u8>,
    /// The child and its first leader; `None` for a check.
    child: Option<(RegionId, NodeId)>,
    /// The term in which this node leads, and the pinned snapshot that it searches.
    leads: Option<(Term, SequenceNumber)>,
    /// Most keys in the next slice of the search.
    slice_keys: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Probing(Promise<IoResult<()>>),
    /// The search continues before this key. An empty one is after all keys.
    Searching(Vec<u8>),
    /// A job reads the slice before this key.
    Reading(Promise<Result<VersionedSlice, ReadFault>>, Vec<u8>),
    /// Until everything up to this entry is durable.
    Flushing(LogIndex),
    /// Until this entry is applied. New writes are held.
    Applying(LogIndex),
}

impl SplitRequest {
    /// When the request needs the next turn.
    fn next_wakeup(&self, applied: LogIndex) -> Nanos {
        match self.stage {
            // A turn applies entries after `end_turn`, so the split needs another turn.
            Stage::Applying(last) if last <= applied => Nanos::ZERO,
            Stage::Searching(_) => Nanos::ZERO,
            Stage::Probing(_) | Stage::Reading(..) | Stage::Flushing(_) | Stage::Applying(_) => {
                self.ticket.deadline
            }
        }
    }

    /// Takes the result of the probe, or of a job of the search, if that is done.
    fn take_result(&mut self, cx: &mut Context) -> Result<(), Refusal> {
        let resume = match &self.stage {
            Stage::Probing(job) if let Some(probed) = job.take() => {
                probed.map_err(|error| {
                    refusal(format!(
                        "node {} cannot link its tables into the directory of a new region \
                         ({error}); engine/ and regions/ must be on one file system with free space",
                        cx.replica.identity().node_id
                    ))
                })?;
                // Without a history there has been no transaction.
                let searches = self.leads.is_some() && cx.replica.rows().floor().is_some();
                searches.then(|| cx.replica.rows().regions().range().end.clone())
            }
            Stage::Reading(job, _) if let Some(slice) = job.take() => self.searched(slice)?,
            _ => return Ok(()),
        };
        self.advance(cx.replica.machine_mut(), resume);
        Ok(())
    }

    /// Takes a slice of the search. Returns the end of the next one, if the search continues.
    fn searched(
        &mut self,
        slice: Result<VersionedSlice, ReadFault>,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        match slice {
            Ok(slice) if slice.has_txn_keys => match (&slice.entries[..], &self.stage) {
                // A slice does not record which of its keys it is, so half of it is read again.
                ([_, _, ..], Stage::Searching(end) | Stage::Reading(_, end)) => {
                    self.slice_keys = slice.entries.len() / 2;
                    Ok(Some(end.clone()))
                }
                (entries, _) => Err(written_by_txn(&entries[0].key)),
            },
            Ok(slice) => Ok(slice.resume),
            Err(fault) => Err(self.ticket.refusal(ErrorCode::ReadError, fault.to_string())),
        }
    }

    /// Continues the search at `resume`. Without one, it starts the flush.
    fn advance(&mut self, machine: &mut Machine, resume: Option<Vec<u8>>) {
        self.stage = match resume {
            Some(key) => Stage::Searching(key),
            None => {
                machine.freeze();
                Stage::Flushing(machine.applied().0)
            }
        };
    }
}

fn written_by_txn(key: &[u8]) -> Refusal {
    let shown = text::quote(&key[..key.len().min(SHOWN_KEY_BYTES)]);
    let which = if key.len() > SHOWN_KEY_BYTES { "a key that begins with" } else { "the key" };
    refusal(format!(
        "a transaction or the etcd API has written {which} {shown}, which would move. Its version \
         and lease belong to this region. Split after it, or delete it, or write it again with a \
         plain put. Earlier keys may need the same"
    ))
}

fn not_now(cx: &mut Context, why: &str) -> Refusal {
    busy(cx, &format!("the region cannot be split now: {why}"))
}

/// The check or split that an operator waits for, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Splits {
    request: Option<SplitRequest>,
}

impl Splits {
    /// ADMIN asks for a split, or without `child` for a check.
    pub fn begin_split(
        &mut self,
        cx: &mut Context,
        requests: &Requests,
        maintenance: &Maintenance,
        arrival: &Arrival,
        key: &[u8],
        child: Option<(RegionId, NodeId)>,
    ) -> Result<(), Refusal> {
        let leads = cx.replica.leads();
        if child.is_some() && !leads {
            return Err(cx.no_leader(arrival.opcode));
        }
        if self.request.is_some() || !cx.replica.has_caught_up() {
            return Err(not_now(cx, "this node is busy with another split, or with its replay"));
        }
        check_node(cx, key)?;
        if leads {
            check_members(cx, requests, maintenance)?;
            // A check does not know the child's number yet. The next free number reveals most
            // problems with addresses, too.
            let highest = cx.replica.regions().map().iter().map(|region| region.id).max();
            let next = (highest.unwrap_or(RegionId::FIRST).next(), NodeId::ZERO);
            describe(cx, key, child.unwrap_or(next))?;
        }
        let ticket = cx.admit(arrival)?;
        let leads = leads.then(|| (cx.replica.raft().term(), cx.replica.machine_mut().snapshot()));
        cx.replica.apply.split.watch(Some(key.to_vec()));
        let disk = cx.replica.env().disk.clone();
        let own = cx.replica.rows().regions().own().id;
        let root = cx.replica.config().root().to_path_buf();
        let dir = cx.replica.config().dir.clone();
        let probe = move || probe_links(&*disk, &root, &dir, own);
        let job = Promise::spawn(cx, Lane::Maintenance, probe);
        let stage = Stage::Probing(job);
        let key = key.to_vec();
        let slice_keys = MAX_SCAN_ENTRIES;
        self.request = Some(SplitRequest { ticket, key, child, leads, slice_keys, stage });
        Ok(())
    }

    /// Does the next step. Called at the end of every turn.
    pub fn end_turn(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        maintenance: &Maintenance,
    ) {
        if self.request.is_none() {
            return;
        }

        // Release the hold first, because `check_members` would mistake it for a leader change.
        requests.writes_mut().hold_for_split(false);
        match self.step_split(cx, requests, maintenance) {
            Ok(None) => {
                let is_applying =
                    matches!(self.request, Some(SplitRequest { stage: Stage::Applying(_), .. }));
                requests.writes_mut().hold_for_split(is_applying);
            }
            Ok(Some(change)) => {
                let Some(ticket) = self.take_split(cx) else { return };

                let entry = WriteBatch::keys(&change).into_bytes().into();
                requests.propose_command(cx, ticket, raft::Event::Propose(vec![entry]));
            }
            Err(answer) => self.end_split(cx, answer),
        }
    }

    /// Returns the entry when it can be proposed.
    fn step_split(
        &mut self,
        cx: &mut Context,
        requests: &Requests,
        maintenance: &Maintenance,
    ) -> Result<Option<KeysChange>, Refusal> {
        let Some(split) = &mut self.request else { return Ok(None) };
        let still_leads = |(term, _)| cx.replica.leads() && cx.replica.raft().term() == term;
        if cx.replica.phase() != Phase::Running {
            return Err(cx.refuse_stopping(Opcode::Admin));
        } else if !split.leads.is_none_or(still_leads) {
            return Err(cx.no_leader(Opcode::Admin));
        } else if cx.cancel_if_late(&split.ticket) || !split.ticket.is_open() {
            self.take_split(cx);
            return Ok(None);
        }

        split.take_result(cx)?;
        match (&split.stage, split.leads, split.child) {
            (Stage::Searching(end), Some((_, at)), _) => {
                let range = SliceRange {
                    start: &split.key,
                    end: Some(&end[..]).filter(|end| !end.is_empty()),
                    limit: split.slice_keys,
                    max_bytes: MAX_SCAN_BYTES,
                    keys_only: true,
                    reverse: true,
                    at,
                    cached: 0,
                };
                let slice = match cx.replica.machine().scan_versioned(&range) {
                    Ok(Lookup::Disk(read)) => {
                        let job = Promise::spawn(cx, Lane::Read, read);
                        split.stage = Stage::Reading(job, end.clone());
                        return Ok(None);
                    }
                    Ok(Lookup::Ready(slice)) => Ok(slice),
                    Err(fault) => Err(fault),
                };
                let resume = split.searched(slice)?;
                split.advance(cx.replica.machine_mut(), resume);
                if matches!(split.stage, Stage::Flushing(_)) {
                    // If there is nothing to flush, no job will cause another turn.
                    return self.step_split(cx, requests, maintenance);
                }
            }
            (Stage::Flushing(through), ..)
                if cx.replica.machine().flushed_applied().0 < *through => {}
            (Stage::Flushing(_), _, None) => {
                let (kept, all) = cx.replica.machine().pin_tables().bytes_before(&split.key);
                let index = cx.replica.machine().applied().0;
                self.end_split(
                    cx,
                    Response::Written {
                        index,
                        first_seq: SequenceNumber(kept),
                        last_seq: SequenceNumber(all),
                    },
                );
            }
            (Stage::Flushing(_), _, Some(_)) => {
                split.stage = Stage::Applying(cx.replica.log().last().0);
                return self.step_split(cx, requests, maintenance);
            }
            (Stage::Applying(last), _, Some(child))
                if cx.replica.machine().applied().0 >= *last =>
            {
                let key = split.key.clone();
                check_admin_again(cx, requests, &split.ticket)?;
                check_node(cx, &key)?;
                check_members(cx, requests, maintenance)?;
                if let Some(written) = cx.replica.apply.split.last_written() {
                    return Err(written_by_txn(written));
                }
                return describe(cx, &key, child)
                    .map(|split| Some(KeysChange::Split(Box::new(split))));
            }
            _ => {}
        }
        Ok(None)
    }

    fn end_split(&mut self, cx: &mut Context, answer: impl Into<Reply>) {
        if let Some(ticket) = self.take_split(cx) {
            cx.finish(&ticket, answer);
        }
    }

    fn take_split(&mut self, cx: &mut Context) -> Option<Ticket> {
        let SplitRequest { ticket, leads, .. } = self.request.take()?;
        cx.replica.apply.split.watch(None);
        if let Some((_, snapshot)) = leads {
            cx.replica.machine_mut().release_snapshot(snapshot);
        }
        Some(ticket)
    }
}

impl Feature for Splits {
    fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        self.request.as_ref().map(|split| split.next_wakeup(cx.replica.machine().applied().0))
    }
}

/// Every member must be able to create its replica of the child soon.
fn check_members(
    cx: &mut Context,
    requests: &Requests,
    maintenance: &Maintenance,
) -> Result<(), Refusal> {
    let status = cx.replica.raft().status();
    if let Some(learner) =
        cx.replica.raft().membership().members().find(|m| m.role != MemberRole::Voter)
    {
        let node = learner.replica.node;
        return Err(refusal(format!(
            "node {node} is a learner; promote or remove it before a split"
        )));
    }
    let why = if let Some(late) = status.followers.iter().find(|f| !f.recent || !f.caught_up) {
        format!("node {} is not connected, or has not caught up", late.replica.node)
    } else if status.membership_index > cx.replica.machine().applied().0 {
        "the members are changing".to_owned()
    } else if status.transfer.is_some() || requests.writes().are_held(cx) {
        "the leader is changing".to_owned()
    } else if !cx.replica.sender.status(Nanos::ZERO).is_empty() {
        "the leader is sending a snapshot".to_owned()
    } else if maintenance.is_checkpointing() {
        "the leader is making a checkpoint".to_owned()
    } else {
        return Ok(());
    };
    Err(not_now(cx, &why))
}

/// What every member checks.
fn check_node(cx: &Context, key: &[u8]) -> Result<(), Refusal> {
    let node = cx.replica.identity().node_id;
    let Region { id, range, .. } = cx.replica.rows().regions().own();
    if !range.contains(key) || *key == *range.start {
        return Err(refusal(format!(
            "the key is not inside region {id}; see beachctl region list"
        )));
    }
    match cx.replica.read_only_reason().or_else(|| cx.replica.neighbors.no_room.clone()) {
        Some(why) => Err(refusal(format!("node {node} has no room for another region: {why}"))),
        None => Ok(()),
    }
}

/// The entry of a split.
fn describe(cx: &Context, key: &[u8], (id, leader): (RegionId, NodeId)) -> Result<Split, Refusal> {
    let before = cx.replica.regions().own().ok_or_else(|| cx.no_leader(Opcode::Admin))?;
    let first_leader = if leader == NodeId::ZERO { cx.replica.identity().node_id } else { leader };
    if cx.replica.regions().map().get(id).is_some() || cx.replica.neighbors.hosted.contains(&id) {
        return Err(refusal(format!("region {id} exists already; see beachctl region list")));
    }
    if cx.replica.raft().membership().member(first_leader).is_none() {
        return Err(refusal(format!(
            "node {first_leader} is not a member of region {}",
            before.id
        )));
    }
    if !is_cluster_id(&id.name(before.id.first_name(&cx.replica.identity().cluster_id))) {
        return Err(refusal("the name of the cluster is too long to add the number of a region"));
    }
    let mut members = Membership::new();
    for member in cx.replica.raft().membership().members() {
        members.insert(child_member(cx, member, (before.id, id))?);
    }
    check_addresses(cx, &members, id)?;
    let epoch = before.epoch + 1;
    let addresses = members.members().map(|member| member.client_address.clone()).collect();
    let child = Region {
        id,
        range: KeyRange::new(key, &before.range.end),
        epoch,
        addresses,
        ..Region::default()
    };
    let first_uid = if before.id == RegionId::FIRST {
        cx.replica.cluster_uid()
    } else {
        cx.replica.rows().regions().first_uid()
    };
    let range = KeyRange::new(&before.range.start, key);
    let parent = Region { range, epoch, leader: String::new(), ..before };
    let uid = key_hash([cx.replica.cluster_uid().0, id.0].map(u64::to_be_bytes).as_flattened());
    Ok(Split {
        birth: Birth { parent, child, first_leader, first_uid },
        uid: ClusterUid::drawn(uid),
        members,
    })
}

/// Refuses a child whose addresses the cluster already uses, because it could never start. This
/// happens to nodes on one host whose ports are 100 apart.
fn check_addresses(
    cx: &Context,
    child_members: &Membership,
    child: RegionId,
) -> Result<(), Refusal> {
    let addresses = |members: &Membership| -> Vec<String> {
        let both = |member: &Member| [member.client_address.clone(), member.peer_address.clone()];
        members.members().flat_map(both).collect()
    };
    let mut taken = addresses(cx.replica.raft().membership());
    taken.extend(cx.replica.regions().map().iter().flat_map(|region| region.addresses.clone()));
    addresses(child_members).into_iter().find(|new| taken.contains(new)).map_or(Ok(()), |address| {
        Err(refusal(format!(
            "region {child} needs the address {address}, which the cluster uses already; restart that node with another port"
        )))
    })
}

/// A member of the parent, with the addresses that its replica of the child will have.
fn child_member(
    cx: &Context,
    member: &Member,
    (parent, child): (RegionId, RegionId),
) -> Result<Member, Refusal> {
    let node = member.replica.node;
    let peer = match cx.replica.peers().linked().get(&node) {
        _ if node == cx.replica.identity().node_id => &cx.replica.config().peer_address,
        Some(facts) if !facts.peer_address.is_empty() => &facts.peer_address,
        _ => &member.peer_address,
    };
    let moved = |address: &str, flag: &str| {
        parent.address_of(child, address).ok_or_else(|| match address {
            "" => refusal(format!("node {node} has no address at which others can find its regions; start it with {flag} HOST:PORT")),
            _ => refusal(format!("the port of region {child} on node {node}, derived from {address}, is out of range")),
        })
    };
    Ok(Member {
        client_address: moved(cx.replica.client_address(node).unwrap_or_default(), "--advertise")?,
        peer_address: moved(peer, "--advertise-peer")?,
        ..member.clone()
    })
}
