//! The typed descriptions that etcd's API asks for.

use crate::replica::Replica;
use beachdb_base::Member;
use beachdb_proto::{Description, MemberList, RosterLine, Subject, Summary};
use beachdb_store::cluster::roster::Pending;

pub(super) fn of(replica: &Replica, subject: Subject) -> Description {
    match subject {
        Subject::Status => Description::Status(Summary {
            leader: replica.raft().leader().map(|leader| leader.node.0),
            term: replica.raft().term().0,
            commit: replica.raft().commit().0,
            applied: replica.machine().applied().0.0,
            memtable_bytes: replica.machine().memtable_bytes(),
            read_only: replica.read_only_reason(),
            read_fault: replica.read_faults().last().map(str::to_owned),
            alarms: replica.rows().alarms().members(),
        }),
        Subject::Stats => {
            let engine = replica.machine().stats();
            let (table_bytes, is_compacting) = (engine.table_bytes, engine.compaction_asked_for);
            let is_stuck = {
                let states = [engine.flush_state, engine.compaction_state];
                states.iter().any(|it| matches!(*it, "waiting for space" | "failed"))
            };
            let reserve = replica.config().reserve_bytes;
            let spare_bytes = replica.space.free_bytes().map(|free| free.saturating_sub(reserve));
            Description::Stats { table_bytes, spare_bytes, is_compacting, is_stuck }
        }
        Subject::Members => {
            let roster = replica.rows().roster().entries().map(|(node, entry)| RosterLine {
                node,
                name: entry.name.clone(),
                planned_at: entry.is_planned().then(|| entry.address.clone()),
                will_vote: matches!(entry.pending, Some(Pending::Voter | Pending::Initial)),
            });
            Description::Members(MemberList {
                members: members(replica).collect(),
                roster: roster.collect(),
                is_committed: replica.membership_index() <= replica.raft().commit(),
            })
        }
        Subject::Users => Description::Users(replica.rows().users().list()),
    }
}

/// The members with their latest addresses.
pub(super) fn members(replica: &Replica) -> impl Iterator<Item = Member> {
    // The log of a removed member usually lacks its removal.
    let remaining = replica.lifecycle().removal().and_then(|removal| removal.members.as_ref());
    remaining.unwrap_or(replica.raft().membership()).members().map(|member| {
        // A member that has moved has announced its new address itself.
        let announced = replica.client_address(member.replica.node);
        Member {
            peer_address: replica.rows().roster().peer_address(member).to_owned(),
            client_address: announced.unwrap_or(&member.client_address).to_owned(),
            ..*member
        }
    })
}
