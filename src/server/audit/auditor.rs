//! [`Auditor`]: follows the audited commands of one event loop to their outcomes.

use super::describe;
use super::keys::Access;
use super::queue::Queue;
use super::record::{Outcome, Record, Request};
use beachdb_base::SequenceNumber;
use beachdb_base::txn::{OpResult, TxnResult};
use beachdb_env::Clock;
use beachdb_node::{Action, Node, Origin};
use beachdb_proto::{Command, Effect, ErrorCode, Opcode, Operation, Reply, Response};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// The bytes of keys in the line of a refusal. Any client can cause such a line.
const REFUSED_KEY_BYTES: usize = 512;

/// When a command gets a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    Always,
    IfDenied,
    /// Another part reports its refusal.
    Never,
}

/// A command between [`Auditor::prepare`] and [`Auditor::submitted`].
pub struct Prepared {
    rule: Rule,
    request: Request,
    /// As in [`Command::user`].
    user: Option<u64>,
}

/// The audit records of one loop.
pub struct Auditor {
    queue: Arc<Queue>,
    clock: Arc<dyn Clock>,
    /// The commands that wait for their replies, by connection and request id. The node's
    /// admission bounds their number, and each has only a part of its request.
    open: BTreeMap<(u64, u64), (Rule, Box<Record>)>,
    /// Most commands have the user of the previous one, and share this name.
    last_user: Option<Arc<str>>,
}

/// Whether this error refuses a login or a right.
const fn is_denial(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Unauthenticated | ErrorCode::PermissionDenied | ErrorCode::AuthFailed)
}

impl Auditor {
    pub fn new(queue: Arc<Queue>, clock: Arc<dyn Clock>) -> Self {
        Self { queue, clock, open: BTreeMap::new(), last_user: None }
    }

    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Copies what a line about this command would need, because the node consumes the command.
    pub fn prepare(&self, node: &Node, command: &Command<'_>) -> Option<Prepared> {
        let kinds = &Access::ALL[..if self.queue.has_puts() { 2 } else { 1 }];
        let (rule, request) = match describe::action(command, kinds) {
            Some(request) => (Rule::Always, request),
            None if !node.requires_login() => return None,
            // A login may wait before it is checked, so `checked_login` makes its record.
            None if matches!(command.operation, Operation::Auth(_)) => return None,
            // etcd's API sends this for a call without a login, and reports the call itself.
            None if matches!((&command.operation, command.user), (Operation::LastSeq, Some(0))) => {
                (Rule::Never, describe::attempt(command))
            }
            None => (Rule::IfDenied, describe::attempt(command)),
        };
        Some(Prepared { rule, request, user: command.user })
    }

    /// The command was submitted. `refusal` is its error if it is refused already.
    pub fn submitted(
        &mut self,
        node: &Node,
        (origin, client): (Origin, SocketAddr),
        Prepared { rule, request, user }: Prepared,
        refusal: Option<ErrorCode>,
    ) {
        // Almost all reads end here, so they need neither a name nor an entry.
        if rule != Rule::Always && !refusal.is_some_and(is_denial) {
            return;
        }

        let name = node.user_of_command(origin.conn, user);
        if self.last_user.as_deref() != name {
            self.last_user = name.map(Arc::from);
        }
        let record = Record::new(client, self.last_user.clone(), request);
        self.open.insert((origin.conn, origin.request_id), (rule, record.into()));
    }

    /// The node has checked a token, and its reply follows. `user` is the name of the login.
    pub fn checked_login(&mut self, origin: Origin, client: SocketAddr, user: Option<&str>) {
        let mut record = Record::new(client, user.map(Arc::from), Request::of_opcode(Opcode::Auth));
        record.is_authenticated = false;
        self.open.insert((origin.conn, origin.request_id), (Rule::Always, record.into()));
    }

    /// Takes each reply of the loop. `user` is the login of the connection.
    pub fn answered(
        &mut self,
        node: &Node,
        (origin, client): (Origin, SocketAddr),
        user: Option<&str>,
        opcode: Opcode,
        reply: &Reply,
    ) {
        if let Some((rule, mut record)) = self.open.remove(&(origin.conn, origin.request_id)) {
            // The node no longer knows a user who was deleted, or whose token was replaced.
            if record.user.is_none() && reply.code() == Some(ErrorCode::Unauthenticated) {
                record.user = user.map(Arc::from);
            }
            return self.finish(node, rule, *record, Some((opcode, reply)));
        }

        // A request may lose its right while it waits, and the loop itself refuses some logins.
        let Some(code) = reply.code() else { return };
        if is_denial(code) || opcode == Opcode::Auth {
            let record = Record::new(client, user.map(Arc::from), Request::of_opcode(opcode));
            self.report(node, record, Err(code));
        }
    }

    /// A connection has closed. Its replies among `actions` are not delivered any more, and the
    /// node sends no further ones.
    pub fn closed(&mut self, node: &Node, conn: u64, actions: &[Action]) {
        let requests = (conn, 0)..=(conn, u64::MAX);
        if self.open.range(requests.clone()).next().is_none() {
            return;
        }

        for action in actions {
            if let Action::Reply { origin, opcode, reply, .. } = action
                && origin.conn == conn
                && let Some((rule, record)) = self.open.remove(&(conn, origin.request_id))
            {
                self.finish(node, rule, *record, Some((*opcode, reply)));
            }
        }
        let unanswered: Vec<_> = self.open.extract_if(requests, |_, _| true).collect();
        for (_, (rule, record)) in unanswered {
            self.finish(node, rule, *record, None);
        }
    }

    /// The loop has ended. Its open writes may still be committed.
    pub fn ended(&mut self, node: &Node, actions: &[Action]) {
        while let Some(((conn, _), _)) = self.open.first_key_value() {
            self.closed(node, *conn, actions);
        }
    }

    /// Writes the line of an event that is not a command: its revision, or its refusal.
    pub fn report(
        &self,
        node: &Node,
        mut record: Record,
        result: Result<SequenceNumber, ErrorCode>,
    ) {
        record.outcome = result.map_or_else(Outcome::Refused, Outcome::Ok);
        self.push(node, record);
    }

    fn finish(&self, node: &Node, rule: Rule, mut record: Record, reply: Option<(Opcode, &Reply)>) {
        if rule == Rule::Never {
            return;
        }

        // Without a login, a client can cause only refusals, whatever their errors are.
        let lacks_login = !record.is_authenticated && node.requires_login();
        let mut result = None;
        record.outcome = match reply {
            None => Outcome::Unknown(None),
            Some((_, Reply::Done(Response::Txn(txn)))) => Outcome::Ok(result.insert(txn).seq),
            // The replies to some of an operator's commands use this field for other numbers.
            Some((opcode, Reply::Done(Response::Written { last_seq, .. })))
                if opcode != Opcode::Admin =>
            {
                Outcome::Ok(*last_seq)
            }
            Some((_, Reply::Done(_) | Reply::Described(_))) => Outcome::Ok(node.last_seq()),
            Some((_, Reply::Refused(refusal))) => {
                match (refusal.error.code, refusal.error.effect) {
                    (code, Effect::Unknown | Effect::Applied) => Outcome::Unknown(Some(code)),
                    (code, _) if is_denial(code) || code.retryable() || lacks_login => {
                        Outcome::Refused(code)
                    }
                    (code, _) => Outcome::Failed(code),
                }
            }
        };

        if let Some(branches) = record.request.branches.take() {
            record.request.keys = branches.select(result);
            match record.request.keys.access() {
                // The audited changes are in a branch that did not run.
                None => return,
                Some(Access::Delete) => record.deleted = result.map(deleted_keys),
                Some(Access::Put | Access::Read) => {}
            }
        }
        self.push(node, record);
    }

    fn push(&self, node: &Node, mut record: Record) {
        if record.is_refusal() {
            record.request.keys.shorten(REFUSED_KEY_BYTES);
            // An operator's command can be long too, and any client can send one.
            let detail = &mut record.request.detail;
            if detail.len() > REFUSED_KEY_BYTES {
                *detail =
                    format!("{}…", &detail[..detail.floor_char_boundary(REFUSED_KEY_BYTES)]).into();
            }
        }
        record.unix_ms = self.clock.wall_ms().unwrap_or(0);
        record.region = node.region_id();
        self.queue.push(record);
    }
}

fn deleted_keys(result: &TxnResult) -> u64 {
    let of_op = |op: &OpResult| match op {
        OpResult::Deleted { count } => *count,
        OpResult::Txn(result) => deleted_keys(result),
        OpResult::Put | OpResult::Read { .. } => 0,
    };
    result.ops.iter().map(of_op).sum()
}
