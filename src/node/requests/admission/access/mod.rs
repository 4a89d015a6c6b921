//! Authorization: every request of a client is checked here before anything else is done with it.
//!
//! ```text
//!  AUTH user token ────────┐
//!  a client's certificate ─┼─► the request's user ─► is it allowed? ─► admission
//!  a call of etcd's API ───┘                          └ no: UNAUTHENTICATED or
//!                                                       PERMISSION_DENIED; nothing was done
//! ```
//!
//! Invariants:
//! - [`judge`] is the only table of what each request needs, and it names every request: a new
//!   request does not compile before its permission is defined.
//! - A request remembers only its [`Caller`]. Permissions are
//!   looked up with every request. So a change of them takes effect on every node as soon as the
//!   node has applied it, even on open connections, and for requests that still wait to be read or
//!   proposed.
//! - A request is never judged by an outdated state after a restart or an election: the node first
//!   applies the changes of users that are in its log ([`Replica::knows_users`]). Otherwise a node
//!   that restarts would refuse every request until its log is replayed.
//! - A wrong name and a wrong token are refused with the same message after the same work, and a
//!   connection of BeachDB's protocol is closed.
//! - Only a node that [has caught up](is_current) can know that a token, a certificate, or a right
//!   is missing. Another one answers AUTH with `BUSY`, and other requests with `NOT_LEADER`.
//!   Clients then ask the next node.
//!
//! The node that has the connection judges a request, even if it forwards the write. The leader
//! then checks that this node has applied every change of users
//! ([`proposals`](crate::requests::writes::proposals)).

use crate::replica::Replica;
use crate::replica::apply::ReplayLack;
use crate::requests::admission::fair_queue::UserId;
use crate::requests::context::{Context, retry_elsewhere};
use crate::requests::leases::{self, LeaseQuery};
use crate::requests::reads::ReadWork;
use crate::requests::table::Slot;
use account::Account;
use beachdb_base::LogIndex;
use beachdb_base::access::{AccessChange, Rights, SERVER_USER, Secret, User};
use beachdb_base::batch::{BatchRef, Op, WriteBatch, prefix_end};
use beachdb_base::query::Query;
use beachdb_base::txn::{Compare, Txn, TxnOp};
use beachdb_proto::{AuthRequest, Command, Effect, ErrorCode, LeaseRequest, Opcode, Operation};
use beachdb_proto::{Refusal, Response, ScanRange, Subject, TraceRequest, text};
use beachdb_store::user::{Known, Users};
use std::collections::BTreeMap;

mod account;

/// Bytes of a key that a refusal shows.
const KEY_SHOWN_BYTES: usize = 64;

const USERS_UNKNOWN: &str = "this node does not know all users and their permissions yet, because \
    it has not caught up with the cluster; retry";

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub conn: u64,
    /// The user when the request arrived.
    pub user: UserId,
}

/// The user of a connection, from AUTH or from its certificate.
#[derive(Clone, Debug, Default)]
struct Credentials {
    /// The names in the certificate.
    certificate: Vec<String>,
    login: Login,
}

#[derive(Clone, Debug, Default)]
enum Login {
    /// The client has not sent AUTH.
    #[default]
    Nothing,
    /// The user has logged in with the token that this entry had set.
    User(String, LogIndex),
    /// This node could not check the token yet, and replied with `BUSY`. The client must log in
    /// again.
    Undecided,
    /// A token that was wrong. The connection is about to be closed.
    Wrong,
    /// The connection has no login, because the driver names the user of each request. `last` is
    /// the last user who has sent one.
    PerRequest { last: UserId },
}

/// The users of the connections.
#[derive(Debug, Default)]
pub(crate) struct ConnectionAuth {
    by_connection: BTreeMap<u64, Credentials>,
}

impl ConnectionAuth {
    /// Records the names in the certificate of this connection's client.
    pub fn certificate(&mut self, conn: u64, names: Vec<String>) {
        self.by_connection.entry(conn).or_default().certificate = names;
    }

    /// Records that this connection has a call of `user`, whose login the driver has checked.
    pub fn note_user(&mut self, conn: u64, user: UserId) {
        let login = &mut self.by_connection.entry(conn).or_default().login;
        let last = match (user.0, &*login) {
            (0 | SERVER_USER, Login::PerRequest { last }) => *last,
            (SERVER_USER, _) => UserId::default(),
            _ => user,
        };
        *login = Login::PerRequest { last };
    }

    /// Whether each request of this connection has its own user, as in etcd's API.
    pub fn is_per_request(&self, conn: u64) -> bool {
        matches!(self.login(conn), Login::PerRequest { .. })
    }

    /// The user of this connection's certificate. In etcd's API, any user's name counts as a common
    /// name, but only if no DNS name is assigned to a user.
    pub fn certified<'u>(
        &self,
        conn: u64,
        users: &'u Users,
        uses_etcd_api: bool,
    ) -> Option<&'u Known> {
        let names = &self.by_connection.get(&conn)?.certificate;
        users
            .of_certificate(names)
            .or_else(|| users.of_common_name(names).filter(|_| uses_etcd_api))
    }

    /// The connection with its last user, for reports and for the limits before a login.
    pub fn last_caller(&self, conn: u64) -> Caller {
        match self.login(conn) {
            Login::PerRequest { last } => Caller { conn, user: *last },
            _ => Caller { conn, user: UserId::default() },
        }
    }

    pub fn closed(&mut self, conn: u64) {
        self.by_connection.remove(&conn);
    }

    /// Checks a token. `is_sure`: this node knows all users, so a failure is final.
    fn log_in(&mut self, conn: u64, users: &Users, auth: &AuthRequest<'_>, is_sure: bool) -> bool {
        let credentials = self.by_connection.entry(conn).or_default();
        if matches!(credentials.login, Login::Wrong) {
            return false;
        }
        let known = users.log_in(auth.user, auth.token.0);
        credentials.login = match known {
            _ if matches!(credentials.login, Login::PerRequest { .. }) => return known.is_some(),
            Some(known) => Login::User(known.user.name.clone(), known.since),
            None if is_sure => Login::Wrong,
            None => Login::Undecided,
        };
        known.is_some()
    }

    fn login(&self, conn: u64) -> &Login {
        self.by_connection.get(&conn).map_or(&Login::Nothing, |client| &client.login)
    }

    fn has_certificate(&self, conn: u64) -> bool {
        self.by_connection.get(&conn).is_some_and(|client| !client.certificate.is_empty())
    }

    /// Whether the sender has presented anything that could belong to a user.
    fn has_credentials(&self, caller: Caller) -> bool {
        match self.login(caller.conn) {
            Login::Wrong => false,
            Login::User(..) | Login::Undecided => true,
            Login::PerRequest { .. } if caller.user != UserId::default() => true,
            Login::Nothing | Login::PerRequest { .. } => self.has_certificate(caller.conn),
        }
    }

    /// The user of a request, with the current permissions.
    fn who<'u>(&self, caller: Caller, users: &'u Users) -> Option<Account<'u>> {
        let uses_etcd_api = self.is_per_request(caller.conn);
        self.user(caller, users).map(|user| Account { user, roles: users.roles(), uses_etcd_api })
    }

    fn known<'u>(&self, caller: Caller, users: &'u Users) -> Option<&'u Known> {
        let credentials = self.by_connection.get(&caller.conn)?;
        match &credentials.login {
            Login::PerRequest { .. } if caller.user != UserId::default() => {
                users.of_id(caller.user.0)
            }
            Login::Nothing | Login::Undecided | Login::PerRequest { .. } => {
                users.of_certificate(&credentials.certificate)
            }
            Login::User(name, since) => users.get(name).filter(|known| known.since == *since),
            Login::Wrong => None,
        }
    }

    pub fn user<'u>(&self, caller: Caller, users: &'u Users) -> Option<&'u User> {
        self.known(caller, users).map(|known| &known.user)
    }

    /// The user of a connection's own login or certificate.
    pub fn user_id(&self, conn: u64, users: &Users) -> UserId {
        let nobody = UserId::default();
        let known = self.known(Caller { conn, user: nobody }, users);
        known.map_or(nobody, |known| UserId(known.since.0))
    }
}

/// Why a request is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Denied<'a> {
    /// Nobody has logged in.
    Unauthenticated,
    /// Only an admin may do this.
    NotAdmin,
    /// The user lacks the right to download backups.
    NoBackups,
    /// The user may not write anything, and this is for writers.
    NoWriter,
    /// The user may not read, or write, these keys.
    Keys { right: &'static str, first: &'a [u8], is_range: bool },
}

const READ: Rights = Rights { read: true, write: false };
const WRITE: Rights = Rights { read: false, write: true };

/// Whether `user` (`None`: no login) may do this, if authentication is required.
fn judge<'a>(user: Option<Account<'_>>, operation: &'a Operation<'_>) -> Result<(), Denied<'a>> {
    if matches!(operation, Operation::Hello(_) | Operation::Ping | Operation::Auth(_)) {
        return Ok(());
    }
    let Some(user) = bounded(user)? else { return Ok(()) };

    match operation {
        Operation::Hello(_) | Operation::Ping | Operation::Auth(_) => Ok(()),
        Operation::Document(subject) | Operation::Describe(subject) => match subject {
            // These contain no keys.
            Subject::Status | Subject::Stats | Subject::Members => Ok(()),
            Subject::Users => Err(Denied::NotAdmin),
        },
        // Every client must find the region of a key, so all users see the boundaries.
        Operation::Regions => Ok(()),
        // The trace of the client's own requests.
        Operation::Trace(TraceRequest::Request(_)) => Ok(()),
        Operation::Get { key, .. } => may(user, READ, key),
        Operation::MultiGet(keys) => keys.keys().try_for_each(|key| may(user, READ, key)),
        Operation::Scan(scan) => match scan.range {
            ScanRange::Range { start, end } => may_range(user, READ, start, end),
            ScanRange::Prefix(prefix) => {
                let end = prefix_end(prefix).unwrap_or_default();
                may_range(user, READ, prefix, &end)
            }
        },
        Operation::Query(query) => match &**query {
            Query::Usage { from, end } => may_range(user, READ, &from.key, end),
            // These contain no keys. Only an admin sees what other users have written.
            Query::Timeline(_) | Query::Written => Ok(()),
            Query::Replacement { .. } => Err(Denied::NotAdmin),
        },
        Operation::Watch(watch) => may_range(user, READ, watch.start, watch.end),
        Operation::Write { batch, .. } => may_write(user, batch),
        Operation::Txn(command) => may_txn(user, &command.txn.outline),
        // It reads no key.
        Operation::LastSeq => Ok(()),
        // A new session may evict the session of another user.
        Operation::Register => may_register(user),
        // The keys of the lease decide.
        Operation::Lease(LeaseRequest::Get { .. }) if user.uses_etcd_api => Ok(()),
        // Leases are for users who can attach keys to them. `leases` checks whose they are.
        Operation::Lease(_) => may_register(user),
        Operation::Backup(_) | Operation::Archive(_) if user.may_back_up() => Ok(()),
        Operation::Backup(_) | Operation::Archive(_) => Err(Denied::NoBackups),
        Operation::Trace(TraceRequest::Events | TraceRequest::Slow | TraceRequest::Clients)
        | Operation::Monitor(_)
        | Operation::Change(_)
        | Operation::Admin(_) => Err(Denied::NotAdmin),
    }
}

/// The user, unless it is an admin, who may do everything.
fn bounded<'a>(user: Option<Account<'_>>) -> Result<Option<Account<'_>>, Denied<'a>> {
    user.ok_or(Denied::Unauthenticated).map(|user| Some(user).filter(|account| !account.user.admin))
}

fn may_register<'a>(user: Account<'_>) -> Result<(), Denied<'a>> {
    user.may_write_anything().then_some(()).ok_or(Denied::NoWriter)
}

/// Conditions reveal the stored data, so they count as reads.
fn may_write<'a>(user: Account<'_>, batch: &BatchRef<'a>) -> Result<(), Denied<'a>> {
    batch.conditions().try_for_each(|condition| may(user, READ, condition.key))?;
    batch.ops().try_for_each(|op| match op {
        Op::Put { key, .. } | Op::Delete { key } => may(user, WRITE, key),
        Op::DeleteRange { start, end } => may_range(user, WRITE, start, end),
        // A WRITE cannot contain these.
        Op::Txn(_)
        | Op::NoOp
        | Op::Register
        | Op::Membership(_)
        | Op::Access(_)
        | Op::Floor(_)
        | Op::Keys(_)
        | Op::Lease(_) => Err(Denied::NotAdmin),
    })
}

/// The user must be allowed every operation of every branch. Compares reveal the stored data, so
/// they count as reads.
fn may_txn<'a>(user: Account<'_>, txn: &'a Txn) -> Result<(), Denied<'a>> {
    let may_keys = |right, start: &'a [u8], end: Option<&[u8]>| match end {
        None => may(user, right, start),
        Some(end) => may_range(user, right, start, end),
    };
    for Compare { start, end, .. } in &txn.compares {
        may_keys(READ, start, end.as_deref())?;
    }
    txn.then_ops.iter().chain(&txn.else_ops).try_for_each(|op| match op {
        TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => {
            may(user, WRITE, key)
        }
        TxnOp::DeleteEach { start, end } => may_range(user, WRITE, start, end),
        TxnOp::Read { start, end, .. } => may_keys(READ, start, end.as_deref()),
        TxnOp::Txn(txn) => may_txn(user, txn),
    })
}

/// Whether a request may be admitted before the node knows the permissions. Such a request is
/// checked again when it is read or proposed, or it reveals nothing of the database.
fn can_wait(command: &Command<'_>) -> bool {
    match command.operation {
        Operation::Hello(_) | Operation::Ping | Operation::Auth(_) => true,
        Operation::Document(subject) | Operation::Describe(subject) => subject != Subject::Users,
        Operation::Get { .. } | Operation::MultiGet(_) | Operation::Scan(_) => !command.is_stale,
        Operation::Write { .. } | Operation::Register => true,
        _ => false,
    }
}

fn may<'a>(user: Account<'_>, right: Rights, key: &'a [u8]) -> Result<(), Denied<'a>> {
    let allowed = user.may(right, key);
    let denied = Denied::Keys { right: right.name(), first: key, is_range: false };
    allowed.then_some(()).ok_or(denied)
}

fn may_range<'a>(
    user: Account<'_>,
    right: Rights,
    start: &'a [u8],
    end: &[u8],
) -> Result<(), Denied<'a>> {
    let allowed = user.may_range(right, start, end);
    let denied = Denied::Keys { right: right.name(), first: start, is_range: true };
    allowed.then_some(()).ok_or(denied)
}

/// The advice for a node that requires logins, although no admin can log in.
pub(crate) fn lockout_advice(
    replica: &Replica,
    accepts_certificates: bool,
) -> Option<&'static str> {
    if !replica.requires_login() || !replica.is_ready() {
        return None;
    }
    replica.rows().users().lockout_advice(accepts_certificates)
}

impl Denied<'_> {
    fn refusal(&self, user: Option<Account<'_>>, opcode: Opcode) -> Refusal {
        let name = user.map_or("", Account::name);
        let message = match self {
            Self::Unauthenticated => {
                let message = "this cluster requires authentication: use beachctl --user NAME \
                    --token-file FILE, AUTH user token in netcat, or a client certificate of a \
                    user";
                return Refusal::new(ErrorCode::Unauthenticated, Effect::refused(opcode), message);
            }
            Self::NotAdmin => format!("{name} is not an admin, and only admins may do this"),
            Self::NoBackups => format!("{name} may not download backups"),
            Self::NoWriter => format!("{name} may not write any key"),
            Self::Keys { right, first, is_range } => {
                let key = text::quote(&first[..first.len().min(KEY_SHOWN_BYTES)]);
                if *is_range {
                    format!(
                        "{name} may not {right} all keys in the range that begins at {key}; choose \
                         a range within a prefix that this user may {right}"
                    )
                } else {
                    format!("{name} may not {right} key {key}")
                }
            }
        };
        Refusal::new(ErrorCode::PermissionDenied, Effect::refused(opcode), message)
    }
}

/// Refuses a command that its sender may not send.
pub(crate) fn check(cx: &mut Context, ticket: &Slot, command: &Command<'_>) -> Result<(), Refusal> {
    let opcode = ticket.opcode;
    let requires_login = cx.replica.requires_login();

    // A client counts the requests after a refused login as refused, even if authentication is
    // off.
    match cx.access.login(ticket.origin.conn) {
        Login::Wrong if !requires_login && judge(None, &command.operation).is_err() => {
            let effect = Effect::refused(opcode);
            let message = "the login of this connection was refused";
            return Err(Refusal::new(ErrorCode::Unauthenticated, effect, message));
        }
        Login::Undecided if opcode.is_write() => {
            let message = "this node could not check the login of this connection; log in again";
            return Err(cx.retry_later(Effect::NotApplied, 0, message));
        }
        _ => {}
    }

    let mut verdict = Ok(());
    if requires_login && !is_status_of_empty_node(&cx.replica, &command.operation) {
        let caller = ticket.caller();
        let user = cx.access.who(caller, cx.replica.rows().users());
        if let Err(denied) = judge(user, &command.operation) {
            let mut refusal = denied.refusal(user, opcode);
            // A document describes only this node, so the refusal of a known user is final.
            if user.is_none() || !matches!(command.operation, Operation::Document(_)) {
                cx.freshness.update(&cx.replica, cx.now);
                check_refusal_is_final(cx, caller, opcode)?;
            }
            if let Some(advice) =
                lockout_advice(&cx.replica, cx.access.has_certificate(caller.conn))
            {
                refusal.error.message += &format!(". However, {advice}");
            }
            verdict = Err(refusal);
        }
    }
    if cx.replica.is_before_own_addition() && shows_old_state(command) {
        return Err(cx.refuse_stale(opcode, ReplayLack::Addition));
    }
    if verdict.is_ok() && can_wait(command) || cx.replica.knows_users() {
        return verdict;
    }
    Err(users_unknown(cx, opcode))
}

/// Whether a node would answer with keys or users of its own state, without a question to a leader.
fn shows_old_state(command: &Command<'_>) -> bool {
    match command.operation {
        Operation::Document(subject) | Operation::Describe(subject) => subject == Subject::Users,
        Operation::Watch(_) | Operation::Query(_) => true,
        Operation::Backup(_) | Operation::Archive(_) => true,
        _ => command.is_stale,
    }
}

/// Whether a request asks for the state of a node that waits for its first users. Nobody can log
/// in there, but `doctor` and `member replace` must see the node. These documents contain no keys.
fn is_status_of_empty_node(replica: &Replica, operation: &Operation<'_>) -> bool {
    let Operation::Document(Subject::Status | Subject::Stats | Subject::Members) = operation else {
        return false;
    };
    replica.knows_users() && replica.rows().users().all().next().is_none() && !replica.is_ready()
}

/// Whether this node has the cluster's current users. A node that is new, cut off, or behind may
/// lack some, and so may one that has not applied the end of its log.
fn is_current(cx: &Context) -> bool {
    let last_change = cx.replica.last_user_change();
    let has_applied = cx.replica.knows_users() && cx.replica.machine().applied().0 >= last_change;
    let has_applied = has_applied || beachdb_base::planted!(WrongBeforeApplied);
    has_applied && cx.replica.is_ready() && !cx.freshness.lags(&cx.replica, cx.now)
}

/// Sends a refused client to another node, if that node might know the client's user or right.
fn check_refusal_is_final(cx: &Context, caller: Caller, opcode: Opcode) -> Result<(), Refusal> {
    if !cx.access.has_credentials(caller) || is_current(cx) {
        return Ok(());
    }
    // After `BUSY`, clients would stay with this node. The reply names no leader, because a tool
    // that asks about this node would follow the address.
    Err(retry_elsewhere(Effect::refused(opcode), "", USERS_UNKNOWN))
}

/// Whether the client of this connection must log in before any other request.
#[must_use]
pub(crate) fn is_unauthenticated(cx: &Context, conn: u64) -> bool {
    if !cx.replica.requires_login() || !cx.replica.knows_users() {
        return false;
    }
    let is_known = cx.access.who(cx.access.last_caller(conn), cx.replica.rows().users()).is_some();
    // Anybody can send a token that this node cannot check, so only a certificate counts here.
    let may_be_known = cx.access.has_certificate(conn) && !is_current(cx);
    !is_known && !may_be_known
}

pub(crate) fn users_unknown(cx: &mut Context, opcode: Opcode) -> Refusal {
    cx.retry_later(Effect::refused(opcode), 0, USERS_UNKNOWN)
}

/// Authorizes a read again before it is executed, if users have changed since its admission.
pub(crate) fn check_read_again(
    cx: &Context,
    ticket: &Slot,
    work: &ReadWork,
) -> Result<(), Refusal> {
    check_again(cx, ticket, |user| match work {
        ReadWork::Get { key, .. } => may(user, READ, key),
        ReadWork::MultiGet { keys, .. } => keys.iter().try_for_each(|key| may(user, READ, key)),
        ReadWork::Txn(txn) => may_txn(user, txn),
        ReadWork::LastSeq => Ok(()),
        ReadWork::Leases(LeaseQuery::One { .. }) if user.uses_etcd_api => Ok(()),
        ReadWork::Leases(_) => may_register(user),
        ReadWork::Scan(plan) => {
            let (start, end) = plan.range();
            may_range(user, READ, start, end.unwrap_or_default())
        }
    })
}

/// Authorizes a watch again, if users have changed since its admission.
pub(crate) fn check_range_again(
    cx: &Context,
    ticket: &Slot,
    start: &[u8],
    end: &[u8],
) -> Result<(), Refusal> {
    check_again(cx, ticket, |user| may_range(user, READ, start, end))
}

/// Authorizes a write again before it is proposed, if users have changed since its admission.
/// `place` is as in [`check_session`].
pub(crate) fn check_write_again(
    cx: &mut Context,
    ticket: &Slot,
    batch: &[u8],
    place: LogIndex,
) -> Result<(), Refusal> {
    if let Some(txn) = ticket.txn().filter(|_| cx.replica.requires_login()) {
        // This node may have applied their grants in the meantime.
        leases::check_owners(cx, ticket, &txn.leases())?;
    }
    if ticket.admitted_at > cx.replica.apply.user_changes.applied_at() {
        return Ok(());
    }
    let batch = BatchRef::of_valid(batch);
    check_again(cx, ticket, |user| match ticket.opcode {
        Opcode::Admin => Err(Denied::NotAdmin),
        Opcode::Register | Opcode::LeaseGrant | Opcode::LeaseRevoke => may_register(user),
        // The batch has no reads.
        _ if let Some(txn) = ticket.txn() => may_txn(user, txn),
        _ => may_write(user, &batch),
    })?;
    if ticket.opcode == Opcode::Register
        && new_session(cx, ticket.caller()).as_bytes() != batch.as_bytes()
    {
        // The user was not known when the request arrived, so the session would have no owner.
        return Err(users_unknown(cx, ticket.opcode));
    }
    check_session(cx, ticket.caller(), &batch, place)
}

/// Whether the sender of a request may read a key.
pub(crate) fn may_read(cx: &Context, caller: Caller, key: &[u8]) -> bool {
    let user = bounded(cx.access.who(caller, cx.replica.rows().users()));
    !cx.replica.requires_login()
        || user.is_ok_and(|user| user.is_none_or(|user| may(user, READ, key).is_ok()))
}

fn check_again<'a>(
    cx: &Context,
    ticket: &Slot,
    judge: impl FnOnce(Account<'_>) -> Result<(), Denied<'a>>,
) -> Result<(), Refusal> {
    if ticket.admitted_at > cx.replica.apply.user_changes.applied_at()
        || !cx.replica.requires_login()
    {
        return Ok(());
    }
    let user = cx.access.who(ticket.caller(), cx.replica.rows().users());
    let verdict = bounded(user).and_then(|user| user.map_or(Ok(()), judge));
    let Err(denied) = verdict else { return Ok(()) };
    check_refusal_is_final(cx, ticket.caller(), ticket.opcode)?;
    Err(denied.refusal(user, ticket.opcode))
}

/// A session belongs to the user that began it: the write of another user would be taken for a
/// retry of the owner's write, or the reverse. Sessions that were begun without a login are
/// open to every user. `place`: the index that the entry will have, if no other comes first.
pub(crate) fn check_session(
    cx: &mut Context,
    caller: Caller,
    batch: &BatchRef<'_>,
    place: LogIndex,
) -> Result<(), Refusal> {
    let id = batch.client_id();
    if id == 0 || !cx.replica.requires_login() {
        return Ok(());
    }
    let begins_at = cx.replica.session_begins_at(id);
    if begins_at > cx.replica.machine().applied().0 {
        if begins_at >= place {
            // No earlier entry can have begun the session, so apply refuses the write, as in a
            // cluster without users. Its index may change until it is proposed, so it must be
            // checked again then.
            cx.replica.apply.user_changes.applied(cx.now);
            return Ok(());
        }
        let message = format!("the owner of session {id} is not known on this node yet; retry");
        return Err(cx.retry_later(Effect::NotApplied, 0, message));
    }
    let user = cx.access.who(caller, cx.replica.rows().users()).map(Account::name);
    match cx.replica.rows().session_owner(id) {
        Some(owner) if Some(owner) != user => {
            let message = format!("session {id} belongs to another user");
            Err(Refusal::new(ErrorCode::PermissionDenied, Effect::NotApplied, message))
        }
        _ => Ok(()),
    }
}

/// The entry by which the client of this connection begins a session, in the name of its user,
/// if there is one.
pub(crate) fn new_session(cx: &Context, caller: Caller) -> WriteBatch {
    match cx.user_of(caller) {
        None => WriteBatch::register(),
        Some(user) => {
            let session = AccessChange::Session(user.name.clone());
            WriteBatch::access(Secret(&session.encode()))
        }
    }
}

/// AUTH. It also works while authentication is off, so that open connections can stay when it
/// is turned on.
pub(crate) fn log_in(
    cx: &mut Context,
    conn: u64,
    auth: &AuthRequest<'_>,
) -> Result<Response, Refusal> {
    cx.freshness.update(&cx.replica, cx.now);
    let is_sure = is_current(cx);
    if cx.access.log_in(conn, cx.replica.rows().users(), auth, is_sure) {
        return Ok(Response::LoggedIn);
    }
    if !is_sure {
        return Err(users_unknown(cx, Opcode::Auth));
    }
    let message =
        format!("no user has this name and this token{}", cx.replica.peers().newness(cx.now));
    Err(Refusal::new(ErrorCode::AuthFailed, Effect::None, message))
}

/// Authorizes an admin's command again after a wait, if users have changed in the meantime.
pub(crate) fn check_admin_again(cx: &Context, ticket: &Slot) -> Result<(), Refusal> {
    check_again(cx, ticket, |_| Err(Denied::NotAdmin))
}

#[cfg(test)]
mod tests;
