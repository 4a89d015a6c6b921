//! [`Splits`]: the checks before a split, and its proposal. The [apply
//! step](crate::replica::apply::split) executes it.
//!
//! ```text
//!  any node:    the limits of the process, free space ─▶ job: can sstables get hard links?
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

use super::commands::{busy, check_admin_again, refusal};
use super::maintenance::Maintenance;
use crate::identity::is_cluster_id;
use crate::replica::Phase;
use crate::replica::disk::region_dirs::probe_links;
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::requests::reads::snapshot::Snapshot;
use crate::requests::table::{Slot, Ticket};
use crate::requests::tasks::{self, Promise, with};
use beachdb_base::batch::WriteBatch;
use beachdb_base::hash::key_hash;
use beachdb_base::limits::{MAX_SCAN_BYTES, MAX_SCAN_ENTRIES};
use beachdb_base::region::{Birth, KeyRange, KeysChange, Region, Split};
use beachdb_base::{ClusterUid, LogIndex, Member, MemberRole, Membership, Nanos, NodeId, RegionId};
use beachdb_base::{SequenceNumber, Term};
use beachdb_env::Lane;
use beachdb_proto::{Opcode, Refusal, Reply, Response, text};
use beachdb_raft as raft;
use beachdb_raft::LogView;
use beachdb_store::kv::{Lookup, SliceRange};
use std::rc::Rc;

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
    /// The term in which this node leads.
    leads: Option<Term>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Checking(Promise<Result<(), Refusal>>),
    /// Until everything up to this entry is durable.
    Flushing(LogIndex),
    /// Until this entry is applied. New writes are held.
    Applying(LogIndex),
}

/// Checks that the sstables can get hard links. A leader also searches the keys from `key` on.
async fn check_data(ticket: Ticket, key: Vec<u8>, leads: bool) -> Result<(), Refusal> {
    let (probe, node, snapshot) = with(|cx| {
        cx.tasks.running().ticket = Some(Rc::clone(&ticket));
        let (disk, config) = (cx.replica.env().disk.clone(), cx.replica.config());
        let (root, dir) = (config.root().to_path_buf(), config.dir.clone());
        let own = cx.replica.rows().regions().own().id;
        let probe = move || probe_links(&*disk, &root, &dir, own);
        (probe, cx.replica.identity().node_id, leads.then(|| Snapshot::pin_present(cx)))
    });
    tasks::job(Lane::Maintenance, probe).await.map_err(|error| {
        refusal(format!(
            "node {node} cannot link its sstables into the directory of a new region ({error}); \
             engine/ and regions/ must be on one file system with free space"
        ))
    })?;

    // Without a history there has been no transaction.
    match snapshot.filter(|_| with(|cx| cx.replica.rows().floor().is_some())) {
        Some(snapshot) => search_txn_keys(&ticket, &key, snapshot).await,
        None => Ok(()),
    }
}

/// Refuses a split if a transaction has last written a key from `start` on.
async fn search_txn_keys(ticket: &Slot, start: &[u8], snapshot: Snapshot) -> Result<(), Refusal> {
    // An empty end sorts after all keys.
    let mut end = with(|cx| cx.replica.rows().regions().range().end.clone());
    let mut limit = MAX_SCAN_ENTRIES;
    loop {
        let range = SliceRange {
            start,
            end: Some(&end[..]).filter(|end| !end.is_empty()),
            limit,
            max_bytes: MAX_SCAN_BYTES,
            keys_only: true,
            reverse: true,
            at: snapshot.0,
            cached: 0,
        };
        let slice = match with(|cx| cx.replica.machine().scan_versioned(&range)) {
            Ok(Lookup::Ready(slice)) => Ok(slice),
            Ok(Lookup::Disk(read)) => tasks::job(Lane::Read, read).await,
            Err(fault) => Err(fault),
        };
        let slice = slice.map_err(|fault| ticket.read_error(fault))?;

        match (slice.has_txn_keys, &slice.entries[..], slice.resume) {
            // A slice does not record which of its keys it is, so half of it is read again.
            (true, [_, _, ..], _) => limit = slice.entries.len() / 2,
            (true, entries, _) => return Err(written_by_txn(&entries[0].key)),
            (false, _, Some(resume)) => end = resume,
            (false, _, None) => return Ok(()),
        }
        tasks::sleep(Nanos::ZERO).await;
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
        ticket: &Ticket,
        key: &[u8],
        child: Option<(RegionId, NodeId)>,
    ) -> Result<(), Refusal> {
        let leads = cx.replica.leads();
        if child.is_some() && !leads {
            return Err(cx.no_leader(ticket.opcode));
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
        cx.admit(ticket)?;
        let (ticket, key) = (Rc::clone(ticket), key.to_vec());
        cx.replica.apply.split.watch(Some(key.clone()));
        let stage =
            Stage::Checking(Promise::spawn(cx, check_data(Rc::clone(&ticket), key.clone(), leads)));
        let leads = leads.then(|| cx.replica.raft().term());
        self.request = Some(SplitRequest { ticket, key, child, leads, stage });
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
        requests.writes.is_paused_for_split = false;
        match self.step_split(cx, requests, maintenance) {
            Ok(None) => {
                requests.writes.is_paused_for_split =
                    matches!(self.request, Some(SplitRequest { stage: Stage::Applying(_), .. }));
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
        let still_leads = |term| cx.replica.leads() && cx.replica.raft().term() == term;
        if cx.replica.phase() != Phase::Running {
            return Err(cx.refuse_stopping(Opcode::Admin));
        } else if !split.leads.is_none_or(still_leads) {
            return Err(cx.no_leader(Opcode::Admin));
        } else if cx.cancel_if_late(&split.ticket) || !split.ticket.is_open() {
            self.take_split(cx);
            return Ok(None);
        }

        match (&split.stage, split.child) {
            (Stage::Checking(check), _) => {
                let Some(checked) = check.take() else { return Ok(None) };
                checked?;
                cx.replica.machine_mut().freeze();
                cx.replica.machine_mut().maintain(cx.now, false);
                split.stage = Stage::Flushing(cx.replica.machine().applied().0);
                // If there is nothing to flush, no job will cause another turn.
                return self.step_split(cx, requests, maintenance);
            }
            (Stage::Flushing(through), _)
                if cx.replica.machine().flushed_applied().0 < *through => {}
            (Stage::Flushing(_), None) => {
                let (kept, all) = cx.replica.machine().pin_tables().bytes_before(&split.key);
                let index = cx.replica.machine().applied().0;
                let (first_seq, last_seq) = (SequenceNumber(kept), SequenceNumber(all));
                self.end_split(cx, Response::Written { index, first_seq, last_seq });
            }
            (Stage::Flushing(_), Some(_)) => {
                split.stage = Stage::Applying(cx.replica.log().last().0);
                return self.step_split(cx, requests, maintenance);
            }
            (Stage::Applying(last), Some(child)) if cx.replica.machine().applied().0 >= *last => {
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
        cx.replica.apply.split.watch(None);
        Some(self.request.take()?.ticket)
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
    } else if status.transfer.is_some() || requests.writes.are_paused(cx) {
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
    match cx.replica.read_only_reason().or_else(|| cx.replica.neighbors.shortage.clone()) {
        Some(why) => Err(refusal(format!("node {node} has no capacity for another region: {why}"))),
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
