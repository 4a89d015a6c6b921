//! The requests that pass a [barrier](crate::replica::lifecycle::Lifecycle::barrier), and the
//! refusal of all others.
//!
//! | State | Besides the status, it serves | Refusal |
//! |---|---|---|
//! | restored | stale reads, logins, and an admin's commands for members and files | `BUSY` |
//! | conflict, removed | the command that drops the replica of a region | `NOT_LEADER` |

use crate::NodeState;
use crate::identity::Claim;
use crate::replica::Replica;
use crate::replica::raft::peers::NO_LEADER_RETRY_MS;
use crate::requests::context::{Context, retry_elsewhere};
use crate::requests::reads::ReadWork;
use beachdb_base::NodeId;
use beachdb_base::access::AccessEntry;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::shell::{shell_path, shell_word};
use beachdb_proto::{AdminRequest, Command, Effect, Opcode, Operation, Refusal, RegionRequest};

/// Refuses a request at any barrier.
pub(crate) fn check(cx: &mut Context, opcode: Opcode) -> Result<(), Refusal> {
    match cx.replica.lifecycle().barrier() {
        None => Ok(()),
        Some(_) => Err(refusal(cx, Effect::refused(opcode))),
    }
}

/// Whether a new request is refused without a look at its contents.
pub(crate) fn refuses(replica: &Replica, command: &Command<'_>) -> bool {
    let Some(state) = replica.lifecycle().barrier() else { return false };
    match command.operation {
        Operation::Admin(AdminRequest::Region(RegionRequest::Drop(_))) => false,
        Operation::Admin(AdminRequest::Region(_)) | Operation::Lease(_) => true,
        Operation::Backup(_) | Operation::Archive(_) => true,
        Operation::Get { .. } if !command.is_stale => true,
        _ => state.is_out_of_service(),
    }
}

/// Checks a write at its admission, and before it is proposed. An admin of a restored cluster must
/// be able to log in, and to remove a voter that will never join.
pub(crate) fn check_write(cx: &mut Context, batch: &[u8]) -> Result<(), Refusal> {
    if cx.replica.lifecycle().barrier() == Some(NodeState::Restored)
        && let Some(Op::Access(change)) = BatchRef::of_valid(batch).internal()
        && let Ok(AccessEntry::Roster(_) | AccessEntry::TokenUse(_)) = AccessEntry::decode(change.0)
    {
        return Ok(());
    }
    check(cx, Opcode::Write)
}

/// Checks a read before it is executed. Logins and changes of members in etcd's API first catch
/// up, which reads no key.
pub(crate) fn check_read(
    cx: &mut Context,
    opcode: Opcode,
    work: &ReadWork,
    is_stale: bool,
) -> Result<(), Refusal> {
    if cx.replica.lifecycle().barrier() == Some(NodeState::Restored)
        && (is_stale || matches!(work, ReadWork::LastSeq))
    {
        return Ok(());
    }
    check(cx, opcode)
}

/// The reply of a node at a barrier.
#[cold]
pub(crate) fn refusal(cx: &mut Context, effect: Effect) -> Refusal {
    let message = reason(&cx.replica).expect("the caller has found a barrier");
    if cx.replica.state() == NodeState::Restored {
        return cx.retry_later(effect, NO_LEADER_RETRY_MS, message);
    }
    retry_elsewhere(effect, cx.replica.leader_address(), message)
}

/// Why the node is at a barrier, and what to do next.
pub(crate) fn reason(replica: &Replica) -> Option<String> {
    Some(match replica.lifecycle().barrier()? {
        NodeState::Conflict => conflict_advice(replica),
        NodeState::Removed => removal_advice(replica),
        _ if replica.lifecycle().awaits_inquiry() => {
            "asking the old members whether one of them has restored the data too".to_owned()
        }
        _ if let Some(address) = replica.lifecycle().listed_rival() => format!(
            "this restored cluster waits, because the listed node at {address} serves another \
             cluster with the same name. Stop the obsolete cluster's nodes. If the \
             address is mistyped, remove that member instead"
        ),
        _ => awaited_voters(replica),
    })
}

fn conflict_advice(replica: &Replica) -> String {
    let dir = shell_path(&replica.config().dir);
    let stop = "It serves nothing, and has erased nothing. Stop it.";
    let rejoin = format!("`beachd rejoin --data-dir {dir}`");
    let keep = format!(
        "To keep the new cluster instead, run `beachd recover --data-dir {dir} --force-new-cluster`"
    );

    if let Some(rival) = replica.lifecycle().rival() {
        let me = replica.id().node;
        let address = shell_word(&replica.config().peer_address);
        let addition = if replica.rows().regions().range().is_whole() {
            format!(
                "run `beachctl member replace {me} --peer {address}` against the node that serves"
            )
        } else {
            "add it to this region only, because it may have the only copy of another one"
                .to_owned()
        };
        return format!(
            "this node was restored as a new cluster, but the old member {rival} already runs a \
             cluster with the same name. {stop} Run {rejoin}, start it, and {addition}. If both \
             nodes have the number {me}, add a new node with an unused --node-id instead. {keep}"
        );
    }

    let claim = replica.lifecycle().claim().expect("a claim or a rival has caused the conflict");
    let Claim { member, by } = claim;
    if by == replica.cluster_uid() {
        return format!(
            "this node was the only voter on an old copy of its data, but its cluster has grown \
             since. {stop} Only this directory has the writes that it \
             accepted alone. If its current data still exists, start it on that directory. \
             Otherwise run {rejoin}, start it, and {}. To keep this node's data as a new cluster \
             instead, run `beachd recover --data-dir {dir} --force-new-cluster`",
            replacement(replica, claim)
        );
    }

    let founded = "this node has formed a cluster on an empty directory";
    if member == NodeId::ZERO {
        return format!(
            "{founded}, but a restored cluster waits for it, uid {by}. {stop} Run {rejoin}, and \
             start it. The restored cluster then adds it. {keep}"
        );
    }
    format!(
        "{founded}, but it is member {member} of another cluster, uid {by}. {stop} If its old data \
         still exists, start it on that directory. Otherwise run {rejoin}, start it, and {}. {keep}",
        replacement(replica, claim)
    )
}

pub(crate) fn removal_advice(replica: &Replica) -> String {
    let dir = shell_path(&replica.config().dir);
    format!(
        "this node is no longer a member of its cluster: it was removed, or replaced by a node \
         with another disk. Stop it. Before you add it again, run `beachd rejoin --data-dir {dir}`"
    )
}

/// The commands that put this node in the place of the claimed member.
pub(crate) fn replacement(replica: &Replica, Claim { member, .. }: Claim) -> String {
    let me = replica.id().node;
    if member == me {
        return format!("run `beachctl member replace {me}` against the other members");
    }
    format!(
        "run `beachctl member remove {member}` and `beachctl member replace {me} --peer {}` \
         against the other members",
        shell_word(&replica.config().peer_address)
    )
}

fn awaited_voters(replica: &Replica) -> String {
    let mut steps = Vec::new();
    for (node, entry) in replica.rows().roster().awaited() {
        steps.push(if entry.is_planned() {
            format!("start the node at {} on an empty data directory", entry.address)
        } else {
            format!("node {node} is catching up")
        });
    }
    format!(
        "this restored cluster waits for a majority of its initial voters: {}. If several members \
         have restored the data, check their status. Keep the data of each one that is serving, or \
         else of the first one in --initial-cluster. Stop all of the others, and only then start \
         them on empty directories",
        steps.join("; ")
    )
}
