//! Reads whose leader did not answer this node wait for the next leader.
//!
//! A leader that is frozen or cut off leads for its followers until their election timeouts end. A
//! client that was sent to it would wait for an answer in vain. So its reads stay here: the node
//! asks the present leader again until one answers, the deadlines pass, or [`PATIENCE_TIMEOUTS`]
//! are over. Reads that arrive meanwhile wait with them. When no read waits, a read that arrives
//! while no leader is known is refused at once: the client may know a node that has a leader.
//!
//! Invariant: an answer never names the address of a leader that was asked and did not answer.

use super::{Reads, Round};
use crate::replica::raft::peers::NO_LEADER_RETRY_MS;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::requests::drain::PATIENCE_TIMEOUTS;
use beachdb_base::{Nanos, ReplicaId};
use beachdb_proto as proto;
use beachdb_proto::{ErrorCode, ErrorReply, Opcode, Response};
use beachdb_raft::LogStore;

/// How long after a refusal the node asks again.
const ASK_AGAIN_MS: u64 = 50;

/// When to ask again, and until when.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextLeader {
    ask_at: Nanos,
    until: Nanos,
}

impl NextLeader {
    const fn pause(&mut self, now: Nanos) {
        self.ask_at = now.plus(Nanos::from_millis(ASK_AGAIN_MS).0);
    }
}

impl Reads {
    /// When the next leader is asked, if reads wait for one.
    pub fn next_try(&self) -> Option<Nanos> {
        let waits = self.round.is_none() && !self.turn.is_empty();
        self.next_leader.filter(|_| waits).map(|next| next.ask_at)
    }
}

impl Requests {
    /// Whether a round can begin now.
    pub(super) fn may_ask_leader<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
    ) -> bool {
        let moves = self.reads_wait(replica);
        let is_known = replica.raft.leader().is_some();
        let Some(next) = &mut self.reads.next_leader else { return !moves };
        if now < next.ask_at {
            return false;
        }
        let is_patient = replica.phase == Phase::Running && now < next.until;
        let waits = moves || (!is_known && is_patient);
        if waits {
            next.pause(now);
        }
        !waits
    }

    /// Whether the reads of a round that was refused are asked about again.
    pub(super) fn waits_for_next_leader<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        round: &Round,
    ) -> bool {
        let patience = PATIENCE_TIMEOUTS * replica.config.raft.election_timeout_ns;
        let first = round.leader.map(|_| NextLeader { ask_at: now, until: now.plus(patience) });
        let next = self.reads.next_leader.or(first);
        self.reads.next_leader =
            next.filter(|next| replica.phase == Phase::Running && now < next.until);
        if let Some(next) = &mut self.reads.next_leader {
            next.pause(now);
        }
        self.reads.next_leader.is_some()
    }

    /// The answer to a request for which `asked` had no answer.
    pub(crate) fn refuse_unanswered<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        opcode: Opcode,
        asked: Option<ReplicaId>,
    ) -> Response {
        match asked.filter(|asked| replica.raft.leader() == Some(*asked) && *asked != replica.id())
        {
            None => replica.no_leader(opcode),
            Some(asked) => {
                let message = format!(
                    "node {} is the leader, but does not answer this node; ask another node",
                    asked.node
                );
                Response::Error(ErrorReply {
                    retry_after_ms: NO_LEADER_RETRY_MS,
                    ..ErrorReply::new(ErrorCode::NotLeader, proto::Effect::refused(opcode), message)
                })
            }
        }
    }
}
