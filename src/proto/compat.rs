//! Adapters for a node behind a released trait, which takes [`Request`]s and returns [`Response`]s.

use crate::internal::{
    Cause, Command, Description, ListedUser, MemberList, Operation, Refusal, Reply, RosterLine,
    Summary, UserList, WatchCommand,
};
use crate::{AdminRequest, ErrorCode, ErrorReply, Request, Response, documents, text};
use beachdb_base::access::{AccessRefusal, Rights, Secret};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::region::KeyRange;
use beachdb_base::txn::Txn;
use beachdb_base::{Member, MemberRole, NodeId, ReplicaId};

impl Command<'_> {
    /// Passes a command of etcd's API to `send` as a request. A request cannot name a user, ask for
    /// previous values, or list leases without the leader.
    pub fn as_request(&self, send: impl FnOnce(Request<'_>)) {
        let txn_request =
            |batch| if self.is_stale { Request::StaleTxn(batch) } else { Request::Txn(batch) };
        match &self.operation {
            Operation::LastSeq => {
                let empty = WriteBatch::large_txn(&Txn::default()).expect("it has no items");
                send(txn_request(BatchRef::of_valid(empty.as_bytes())));
            }
            Operation::Txn(command) => {
                let encode = if command.is_large { WriteBatch::large_txn } else { WriteBatch::txn };
                debug_assert!(command.txn.values.is_empty(), "a call owns its values");
                let batch = encode(&command.txn.outline).expect("the call has checked it");
                send(txn_request(BatchRef::of_valid(batch.as_bytes())));
            }
            Operation::Change(change) if let Ok(change) = &**change => {
                send(Request::Admin(AdminRequest::Access(Secret(&change.encode()))));
            }
            &Operation::Watch(WatchCommand { from, wait_ms, max_bytes, start, end, .. }) => {
                send(Request::Watch { from, wait_ms, max_bytes, start, end });
            }
            Operation::Auth(auth) => send(Request::Auth(*auth)),
            Operation::Lease(lease) => send(Request::Lease(*lease)),
            Operation::Admin(admin) => send(Request::Admin(*admin)),
            Operation::Describe(subject) => send(subject.request()),
            other => unreachable!("etcd's API sends no {:?}", other.opcode()),
        }
    }
}

impl Reply {
    /// Converts the response to such a request.
    #[must_use]
    pub fn of_response(response: &Response) -> Self {
        if let Response::Error(error) = response {
            return Self::Refused(Refusal::of_error(error.clone()));
        }
        match description(response) {
            Some(description) => Self::Described(Box::new(description)),
            None => Self::Done(response.clone()),
        }
    }
}

impl Refusal {
    /// An [`ErrorReply`] has its cause only in its message.
    #[must_use]
    pub fn of_error(error: ErrorReply) -> Self {
        Self { cause: cause(&error), error }
    }
}

fn cause(error: &ErrorReply) -> Option<Cause> {
    use AccessRefusal::*;
    match error.code {
        ErrorCode::Busy if error.message.starts_with("queue: ") => Some(Cause::QueueFull),
        ErrorCode::BadRequest => {
            let of_users = [UserExists, NoUser, NoToken, LastAdmin].into_iter();
            let mut known = of_users.chain([RoleExists, NoRole, RoleNotAssigned, NoPermission]);
            known.find(|refusal| refusal.to_string() == error.message).map(Cause::Access)
        }
        _ => None,
    }
}

fn description(response: &Response) -> Option<Description> {
    Some(match response {
        Response::Status(json) => Description::Status(summary(serde_json::from_str(json).ok()?)),
        Response::Members(json) => Description::Members(members(serde_json::from_str(json).ok()?)?),
        Response::Users(json) => Description::Users(users(serde_json::from_str(json).ok()?)?),
        Response::Stats(json) => {
            let stats: documents::Stats = serde_json::from_str(json).ok()?;
            Description::Stats {
                table_bytes: stats.engine.table_bytes.unwrap_or(0),
                room_bytes: None,
                is_compacting: false,
                is_stuck: false,
            }
        }
        _ => return None,
    })
}

fn summary(status: documents::Status) -> Summary {
    let documents::Status { leader, read_only, read_fault, alarms, .. } = status;
    let numbers = [status.term, status.commit, status.applied];
    let [term, commit, applied] = numbers.map(Option::unwrap_or_default);
    let memtable_bytes = status.memory.map_or(0, |memory| memory.memtable_bytes);
    Summary { leader, term, commit, applied, memtable_bytes, read_only, read_fault, alarms }
}

fn members(document: documents::Members) -> Option<MemberList> {
    let mut members = Vec::new();
    for member in document.members {
        let incarnation = u64::from_str_radix(&member.incarnation, 16).ok()?;
        members.push(Member {
            replica: ReplicaId { node: NodeId(member.node), incarnation },
            role: if member.is_learner() { MemberRole::Learner } else { MemberRole::Voter },
            peer_address: member.peer_address,
            client_address: member.client_address,
        });
    }

    let roster = document.roster.into_iter().map(|entry| RosterLine {
        node: NodeId(entry.node),
        name: entry.name,
        planned_at: Some(entry.planned_at).filter(|address| !address.is_empty()),
        will_vote: matches!(entry.pending.as_deref(), Some("voter" | "initial")),
    });
    Some(MemberList { members, roster: roster.collect(), is_committed: document.committed })
}

fn users(document: documents::Users) -> Option<UserList> {
    let bytes = |escaped: String| text::unescape(escaped.as_bytes()).ok();
    let grant =
        |documents::Grant { prefix, read, write }| Some((bytes(prefix)?, Rights { read, write }));
    let permission = |documents::Permission { start, end, read, write }| {
        Some((KeyRange { start: bytes(start)?, end: bytes(end)? }, Rights { read, write }))
    };

    let mut list = UserList { required: document.required, users: Vec::new(), roles: [].into() };
    for documents::User { name, admin, token, certificate, grants, roles, .. } in document.users {
        let grants = grants.into_iter().map(grant).collect::<Option<_>>()?;
        list.users.push(ListedUser { name, admin, has_token: token, certificate, grants, roles });
    }
    for documents::Role { name, permissions } in document.roles {
        list.roles.insert(name, permissions.into_iter().map(permission).collect::<Option<_>>()?);
    }
    Some(list)
}
