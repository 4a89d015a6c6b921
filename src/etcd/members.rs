//! The service Cluster. A member's id is its node number.
//!
//! A change is written to the *roster*, from which the leader carries it out. So every node accepts
//! changes, and a member can be added before it runs.
//!
//! ```text
//!  add, update       ─▶ roster ─▶ response
//!  promote, remove   ─▶ roster ─▶ wait for the leader ─┬─ done ────────▶ response
//!                                                      └─ not in time ─▶ withdraw ─▶ error
//! ```

use crate::ask::Ask;
use crate::call::{Call, unexpected};
use crate::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRequest,
};
use crate::{Code, NodeView, Status};
use beachdb_base::access::AccessEntry;
use beachdb_base::access::{RosterChange, RosterStep};
use beachdb_base::address::Address;
use beachdb_base::limits::{MAX_ADDRESS_BYTES, MAX_MEMBERS};
use beachdb_base::{NodeId, ReplicaId, SequenceNumber};
use beachdb_proto::documents::RosterEntry;
use beachdb_proto::{Description, Subject};

/// How long a call waits for the leader to make its change. etcdctl gives up after 5 s.
const PATIENCE_NS: u64 = 2_500_000_000;
/// The leader usually needs a round or two, so the first checks come without a pause.
const QUICK_CHECKS: usize = 4;

/// A member or a planned member.
struct Entry {
    /// The incarnation of a planned member is 0.
    replica: ReplicaId,
    name: String,
    peer_address: String,
    client_address: String,
    is_voter: bool,
    /// It was added as a voter, and the leader promotes it when it has caught up.
    will_vote: bool,
}

/// This node's view of the members.
struct List {
    entries: Vec<Entry>,
    is_committed: bool,
}

impl Entry {
    const fn is_planned(&self) -> bool {
        self.replica.incarnation == 0
    }

    fn message(&self, NodeView { is_tls, is_peer_tls, .. }: NodeView) -> Member {
        let urls = |is_tls, address: &str| match (is_tls, address) {
            (_, "") => Vec::new(),
            (true, _) => vec![format!("https://{address}")],
            (false, _) => vec![format!("http://{address}")],
        };
        Member {
            id: self.replica.node.0,
            name: self.name.clone(),
            peer_urls: urls(is_peer_tls, &self.peer_address),
            client_urls: urls(is_tls, &self.client_address),
            is_learner: !self.is_voter && !self.will_vote,
        }
    }
}

impl List {
    async fn read(call: &Call) -> Result<Self, Status> {
        let Description::Members(list) = call.describe(Subject::Members).await? else {
            return Err(unexpected());
        };

        let mut entries = Vec::new();
        for planned in list.planned() {
            entries.push(Entry {
                replica: ReplicaId { node: NodeId(planned.node), incarnation: 0 },
                // An empty name marks a member that has not started.
                name: String::new(),
                peer_address: planned.planned_at.clone(),
                client_address: String::new(),
                is_voter: false,
                will_vote: planned.will_vote(),
            });
        }

        for member in &list.members {
            // The roster still plans a new member until its addition is applied.
            let line = list.roster.iter().find(|line| {
                line.node == member.node
                    || !line.planned_at.is_empty() && line.planned_at == member.peer_address
            });
            let node = NodeId(member.node);
            let name = match line {
                Some(line) if !line.name.is_empty() => line.name.clone(),
                _ => default_name(node, &member.peer_address),
            };
            let incarnation =
                u64::from_str_radix(&member.incarnation, 16).map_err(|_| unexpected())?;
            entries.push(Entry {
                replica: ReplicaId { node, incarnation },
                name,
                peer_address: member.peer_address.clone(),
                client_address: member.client_address.clone(),
                is_voter: member.is_voter(),
                will_vote: line.is_some_and(RosterEntry::will_vote),
            });
        }
        entries.sort_by_key(|entry| (entry.replica.node, entry.is_planned()));
        Ok(Self { entries, is_committed: list.committed })
    }

    /// The list after all acknowledged changes.
    async fn current(call: &Call) -> Result<Self, Status> {
        call.catch_up().await?;
        Self::read(call).await
    }

    /// Checks that the call may change the members, and returns the current list.
    async fn to_change(call: &Call) -> Result<Self, Status> {
        call.require_admin()?;
        if call.view().has_other_regions {
            let message = "each region has its own members; use beachctl region add or region move";
            return Err(Status::own(Code::FailedPrecondition, message));
        }
        Self::current(call).await
    }

    fn find(&self, id: u64) -> Result<&Entry, Status> {
        self.entries.iter().find(|it| it.replica.node.0 == id).ok_or(Status::MEMBER_NOT_FOUND)
    }

    /// The member with this peer address, in any spelling.
    fn at(&self, address: &Address<'_>) -> Option<&Entry> {
        let is_there =
            |own: &str| Address::parse(own).is_ok_and(|own| own.normal() == address.normal());
        self.entries.iter().find(|it| is_there(&it.peer_address))
    }

    fn response(&self, call: &Call) -> MemberListResponse {
        let members = self.entries.iter().map(|entry| entry.message(call.view())).collect();
        MemberListResponse { header: call.header(SequenceNumber::ZERO), members }
    }
}

/// The ids of a new member, in the order of preference. The first one is the hash of its address,
/// but a member that has moved away from there still has this id.
fn ids_at(address: &Address<'_>) -> impl Iterator<Item = NodeId> + use<> {
    let NodeId(hash) = RosterChange::node_at(address);
    (0..=MAX_MEMBERS as u64).map(move |taken| NodeId(hash + (taken << 32)))
}

/// The name of a member that has published none. A node with etcd's flags is about to do so, and
/// has no name until then. The name of any other node follows from its number.
fn default_name(node: NodeId, peer_address: &str) -> String {
    if Address::parse(peer_address).is_ok_and(|at| ids_at(&at).any(|id| id == node)) {
        return String::new();
    }
    format!("node{node}")
}

/// The address in a member's peer URLs.
fn peer_address<'a>(call: &Call, urls: &'a [String]) -> Result<Address<'a>, Status> {
    let url = match urls {
        [url] => url,
        [] => return Err(Status::BAD_MEMBER_URLS),
        _ => return Err(Status::own(Code::InvalidArgument, "a member has exactly one peer URL")),
    };
    let (scheme, address) = url.split_once("://").ok_or(Status::BAD_MEMBER_URLS)?;
    let expected = if call.view().is_peer_tls { "https" } else { "http" };
    match Address::parse_remote(address) {
        Ok(address) if address.text.len() > MAX_ADDRESS_BYTES => Err(Status::BAD_MEMBER_URLS),
        Ok(address) if scheme == expected => Ok(address),
        Ok(_) if ["http", "https"].contains(&scheme) => {
            let message = format!("the peer URLs of this cluster begin with {expected}://");
            Err(Status::own(Code::InvalidArgument, message))
        }
        _ => Err(Status::BAD_MEMBER_URLS),
    }
}

async fn change(call: &Call, member: ReplicaId, step: RosterStep) -> Result<(), Status> {
    call.ask(Ask::short_change(AccessEntry::Roster(RosterChange { member, step }))).await.map(drop)
}

/// Asks the leader for a change, and waits until `is_done`. If the leader does not make the change
/// in time, the request is withdrawn, and the result is `refusal`.
async fn change_and_wait(
    call: &Call,
    member: ReplicaId,
    step: RosterStep,
    is_done: impl Fn(Option<&Entry>) -> bool,
    refusal: Status,
) -> Result<MemberListResponse, Status> {
    let is_done = |list: &List| is_done(list.entries.iter().find(|it| it.replica == member));
    if let Err(status) = change(call, member, step).await {
        // This node may learn of its own removal before it has applied the request for it.
        let list = List::read(call).await?;
        return if is_done(&list) && list.is_committed {
            Ok(list.response(call))
        } else {
            Err(status)
        };
    }

    let began = call.now();
    for check in 0.. {
        // This fails while a removed leader's successor is elected, and at a removed node.
        crate::outage::try_to_catch_up(call).await;
        let list = List::read(call).await?;
        if is_done(&list) && list.is_committed {
            return Ok(list.response(call));
        }
        if call.now().since(began) >= PATIENCE_NS {
            break;
        }
        if check >= QUICK_CHECKS {
            call.sleep().await;
        }
    }
    // The withdrawal follows any change that the leader has proposed, so the list is then final.
    change(call, member, RosterStep::Withdraw).await.map_err(|_| Status::TIMED_OUT)?;
    let list = List::read(call).await?;
    match (is_done(&list), list.is_committed) {
        (true, true) => Ok(list.response(call)),
        (true, false) => Err(Status::TIMED_OUT),
        (false, _) => Err(refusal),
    }
}

/// Whether this node is a member that does not vote.
pub(crate) async fn is_learner(call: &Call) -> Result<bool, Status> {
    let list = List::read(call).await?;
    Ok(list.find(call.view().member_id).is_ok_and(|own| !own.is_voter && !own.is_planned()))
}

pub(crate) async fn list(
    call: &Call,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    let list =
        if request.linearizable { List::current(call).await } else { List::read(call).await };
    Ok(list?.response(call))
}

pub(crate) async fn add(
    call: &Call,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    let list = List::to_change(call).await?;
    let address = peer_address(call, &request.peer_urls)?;
    if list.at(&address).is_some() {
        return Err(Status::PEER_URLS_EXIST);
    }
    let node = ids_at(&address).find(|id| list.find(id.0).is_err()).ok_or(Status::MEMBER_EXISTS)?;
    if list.entries.len() >= MAX_MEMBERS {
        let message = format!("a cluster has at most {MAX_MEMBERS} members");
        return Err(Status::own(Code::FailedPrecondition, message));
    }
    let plan = if request.is_learner { RosterStep::PlanLearner } else { RosterStep::PlanVoter };
    change(call, ReplicaId { node, incarnation: 0 }, plan(address.to_string())).await?;
    let list = List::read(call).await?;
    let member = list.at(&address).map(|entry| entry.message(call.view()));
    let MemberListResponse { header, members } = list.response(call);
    Ok(MemberAddResponse { header, member, members })
}

pub(crate) async fn update(
    call: &Call,
    request: MemberRequest,
) -> Result<MemberListResponse, Status> {
    let list = List::to_change(call).await?;
    let address = peer_address(call, &request.peer_urls)?;
    let member = list.find(request.id)?.replica;
    if list.at(&address).is_some_and(|other| other.replica != member) {
        return Err(Status::PEER_URLS_EXIST);
    }
    change(call, member, RosterStep::Address(address.to_string())).await?;
    Ok(List::read(call).await?.response(call))
}

pub(crate) async fn promote(
    call: &Call,
    request: MemberRequest,
) -> Result<MemberListResponse, Status> {
    let member = match List::to_change(call).await?.find(request.id)? {
        entry if entry.is_voter || entry.will_vote => return Err(Status::NOT_A_LEARNER),
        entry if entry.is_planned() => return Err(Status::LEARNER_NOT_READY),
        entry => entry.replica,
    };
    let votes = |entry: Option<&Entry>| entry.is_some_and(|entry| entry.is_voter);
    change_and_wait(call, member, RosterStep::Promote, votes, Status::LEARNER_NOT_READY).await
}

pub(crate) async fn remove(
    call: &Call,
    request: MemberRequest,
) -> Result<MemberListResponse, Status> {
    let list = List::to_change(call).await?;
    let member = list.find(request.id)?.replica;
    if list.entries.iter().all(|entry| !entry.is_voter || entry.replica == member) {
        return Err(Status::TOO_FEW_MEMBERS);
    }
    change_and_wait(call, member, RosterStep::Remove, |entry| entry.is_none(), Status::UNHEALTHY)
        .await
}
