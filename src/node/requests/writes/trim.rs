//! `beachctl history trim`: an operator raises the history floor, for example to free disk space.

use crate::FEATURE_HISTORY;
use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::Arrival;
use crate::types::error_reply;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{Effect, ErrorCode, Opcode, Response};
use beachdb_raft::{LogStore, Role};

impl Requests {
    /// The history is to begin at `floor`: a write like any other, which is answered when it is
    /// applied.
    pub(crate) fn trim_history<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        floor: SequenceNumber,
    ) -> Result<(), Response> {
        let batch = WriteBatch::floor(floor);
        let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
        // Unlike other commands, it can be forwarded. A follower may know an older floor, but apply
        // never lowers the floor.
        let as_write = Arrival { opcode: Opcode::Write, ..*arrival };
        let leads = replica.raft.role() == Role::Leader;
        self.check_writable(replica, now, if leads { arrival } else { &as_write }, &batch)?;
        self.check_feature(replica, "histories", FEATURE_HISTORY)?;
        let last = replica.machine.last_seq();
        let problem = match replica.replicated.floor() {
            None => "this cluster keeps no history yet: the first watch, transaction, or lease begins one"
                .into(),
            Some(present) if floor <= present => {
                format!("the history already begins at sequence number {present}")
            }
            Some(_) if floor > last => {
                format!("sequence number {floor} does not exist yet: the last one is {last}")
            }
            Some(_) => {
                let ticket = self.admission.admit(now, arrival)?;
                self.writes.add(ticket, batch);
                log::info!("history: trim requested floor={floor}");
                return Ok(());
            }
        };
        Err(error_reply(ErrorCode::BadRequest, Effect::NotApplied, problem))
    }
}
