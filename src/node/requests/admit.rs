use crate::replica::Replica;
use crate::replica::raft::peers::Lack;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::Arrival;
use crate::requests::admission::BusyReason;
use crate::requests::reads::ReadWork;
use crate::types::error_reply;
use crate::{FEATURE_CONDITIONS, FEATURE_SESSIONS};
use beachdb_base::Nanos;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_proto as proto;
use beachdb_proto::{ConditionFailed, ErrorCode, ErrorReply, Request, Response};
use beachdb_raft::LogStore;

/// Advice to a client that needs a feature, before every member has reported its features.
const UNKNOWN_RETRY_MS: u32 = 500;

impl Requests {
    pub(crate) fn admit<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        arrival: &Arrival,
        request: Request<'_>,
    ) -> Result<(), Response> {
        self.check_region(replica, arrival, &request)?;
        match request {
            Request::Write { batch, .. } => {
                // A node that does not lead says who does, also of sessions that it has not heard
                // of yet.
                self.check_writable(replica, now, arrival, &batch)?;
                self.check_session(replica, now, arrival.origin.conn, &batch)?;
                if batch.has_conditions() {
                    self.check_feature(replica, "conditions", FEATURE_CONDITIONS)?;
                    if beachdb_base::planted!(ConditionAtPropose)
                        && let Some(failed) = replica.judge_too_early(&batch)
                    {
                        let at = ConditionFailed { failed, ..ConditionFailed::default() };
                        return Err(Response::Error(ErrorReply::condition_failed(at)));
                    }
                }
                self.check_range_deletes(replica, &batch)?;
                let ticket = self.admission.admit_write(now, arrival, batch.range_deletes())?;
                self.writes.add(ticket, batch);
            }
            Request::Txn(batch) => self.admit_txn(replica, now, arrival, &batch, false)?,
            Request::StaleTxn(batch) => self.admit_txn(replica, now, arrival, &batch, true)?,
            Request::Lease(request) => self.admit_lease(replica, now, arrival, request)?,
            Request::Get { key, snapshot } | Request::StaleGet { key, snapshot } => {
                let work = ReadWork::Get { key: key.into(), snapshot };
                let is_stale = matches!(request, Request::StaleGet { .. });
                self.admit_read(replica, now, arrival, work, is_stale)?;
            }
            Request::MultiGet(keys) | Request::StaleMultiGet(keys) => {
                let is_stale = matches!(request, Request::StaleMultiGet(_));
                self.admit_read(replica, now, arrival, ReadWork::multi_get(&keys), is_stale)?;
            }
            Request::Scan(scan) | Request::StaleScan(scan) => {
                let is_stale = matches!(request, Request::StaleScan(_));
                self.admit_read(replica, now, arrival, ReadWork::scan(&scan), is_stale)?;
            }
            Request::Register => {
                let batch: WriteBatch = self.new_session(replica, arrival.origin.conn);
                let batch =
                    BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch");
                self.check_writable(replica, now, arrival, &batch)?;
                self.check_feature(replica, "sessions", FEATURE_SESSIONS)?;
                self.check_session_pace(replica, now, arrival.origin.conn)?;
                let ticket = self.admission.admit(now, arrival)?;
                self.pace_session(replica, now, arrival.origin.conn);
                self.writes.add(ticket, batch);
            }
            Request::Watch { from, wait_ms, max_bytes, start, end } => {
                let wanted = (from, wait_ms, max_bytes);
                self.admit_watch(replica, now, arrival, wanted, (start, end))?;
            }
            Request::Hello(_)
            | Request::Ping
            | Request::Status
            | Request::Stats
            | Request::Members
            | Request::Regions
            | Request::Auth(_)
            | Request::Users
            | Request::Trace(_)
            | Request::Monitor(_)
            | Request::Admin(_) => {}
        }
        Ok(())
    }

    /// Refuses what a member may not know.
    pub(crate) fn check_feature<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        what: &str,
        feature: u64,
    ) -> Result<(), Response> {
        let not_applied = proto::Effect::NotApplied;
        match replica.lacks(feature) {
            None => Ok(()),
            Some(Lack::Feature(old)) => {
                let message =
                    format!("node {old} runs a version that does not support {what}: upgrade it");
                Err(error_reply(ErrorCode::BadRequest, not_applied, message))
            }
            // The leader may have heard that member.
            Some(Lack::Unknown(_))
                if replica.raft.leader().is_some_and(|leader| leader != replica.id()) =>
            {
                Err(replica.no_leader(proto::Opcode::Write))
            }
            Some(Lack::Unknown(member)) => {
                let message = format!(
                    "{what} are not available yet: every member must support them, but node {member} has not been reached since this \
                     node started. Start it, or run beachctl member remove {}",
                    member.node
                );
                Err(self.admission.busy(not_applied, BusyReason::Turn, UNKNOWN_RETRY_MS, message))
            }
        }
    }
}
