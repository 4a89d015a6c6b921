//! [`Tenants`]: two users with roles, who share one connection as they would behind a proxy.
//!
//! ```text
//!  add users and roles ─▶ require logins ─▶ log in ─▶ both users call at once, again and again
//!
//!  keys   0 1 2 3 4 5
//!  ann    ├─┤ ├─┤        two roles, which must combine
//!  bob          ├───┤
//! ```
//!
//! A call must succeed exactly if its own user's roles cover its keys, unless a fault explains its
//! error. A token must stay valid on every node, and across restarts and snapshots.

use super::fleet::{self, Fleet};
use super::{PATIENCE_MS, THINK_MS, check_passing, decode, encode};
use crate::check::history::History;
use crate::check::marks;
use crate::check::users::millis;
use crate::hooks::{ClientPort, Clients, Setup, Verdict, Violation};
use crate::wire::{CallId, GrpcConnection, Output};
use beachdb_base::Nanos;
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{
    AuthenticateRequest, AuthenticateResponse, Empty, NameRequest, Permission, PutRequest,
    RangeRequest, RoleGrantPermissionRequest, UserAddRequest, UserGrantRoleRequest,
};
use beachdb_etcd::{Code, Status};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

const PREFIX: &str = "tenant/";
const KEYS: u64 = 6;
const USERS: [&str; 2] = ["ann", "bob"];
/// The roles with their users and keys.
const ROLES: [(&str, &str, Range<u64>); 3] =
    [("low", "ann", 0..2), ("middle", "ann", 2..4), ("high", "bob", 3..KEYS)];
const PASSWORD: &str = "sand";
const READ_WRITE: i32 = 2;
/// These errors show that an earlier attempt at a step has succeeded.
const ALREADY_DONE: [Status; 2] = [Status::USER_EXISTS, Status::ROLE_EXISTS];

/// The simulated users with roles.
pub struct Tenants {
    history: Rc<RefCell<History>>,
    random: SimRandom,
    connection: Option<(usize, GrpcConnection)>,
    /// The steps before the first use of a key, as methods and requests. Each is repeated until it
    /// succeeds.
    steps: VecDeque<(&'static str, Vec<u8>)>,
    tokens: [String; USERS.len()],
    /// The calls that have not ended. A step has no user and keys.
    calls: BTreeMap<CallId, Option<(&'static str, Range<u64>)>>,
    /// When the client stops waiting for them.
    until: Nanos,
    next_at: Nanos,
    fleet: Option<Fleet>,
}

fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number}").into()
}

/// Whether a transaction puts a key of these users.
pub fn puts_tenant_key(txn: &Txn) -> bool {
    let is_put =
        |op: &TxnOp| matches!(op, TxnOp::Put { key, .. } if key.starts_with(PREFIX.as_bytes()));
    txn.then_ops.iter().any(is_put)
}

fn steps(has_fleet: bool) -> VecDeque<(&'static str, Vec<u8>)> {
    let assign = |user: &str, role: &str| {
        let request = UserGrantRoleRequest { user: user.into(), role: role.into() };
        ("Auth/UserGrantRole", encode(&request))
    };
    let mut steps = VecDeque::new();
    for name in USERS.into_iter().chain(["root"]).chain(has_fleet.then_some(fleet::USER)) {
        let mut request = UserAddRequest { name: name.into(), ..Default::default() };
        match name {
            "root" => request.options.get_or_insert_default().no_password = true,
            _ => request.password = PASSWORD.into(),
        }
        steps.push_back(("Auth/UserAdd", encode(&request)));
    }
    for (role, user, keys) in ROLES {
        let perm =
            Permission { perm_type: READ_WRITE, key: key(keys.start), range_end: key(keys.end) };
        let grant = RoleGrantPermissionRequest { name: role.into(), perm: Some(perm) };
        steps.push_back(("Auth/RoleAdd", encode(&NameRequest { name: role.into() })));
        steps.push_back(("Auth/RoleGrantPermission", encode(&grant)));
        steps.push_back(assign(user, role));
    }
    steps.push_back(assign("root", "root"));
    steps.push_back(("Auth/AuthEnable", encode(&Empty::default())));
    for name in USERS {
        let request = AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
        steps.push_back(("Auth/Authenticate", encode(&request)));
    }
    steps
}

/// Judges the status of a call by `user`.
fn check_rights(user: &str, keys: &Range<u64>, status: &Status, history: &mut History) -> Verdict {
    let is_own = |key| ROLES.iter().any(|(_, owner, keys)| *owner == user && keys.contains(&key));
    let is_allowed = keys.clone().all(is_own);
    if status.code != Code::Ok && *status != Status::PERMISSION_DENIED {
        return check_passing(status);
    }
    if is_allowed != (status.code == Code::Ok) {
        let what = format!("a call of {user} for the keys {keys:?} returned {status:?}");
        return Err(Violation::new("each-call-has-its-user", what));
    }
    history.marks.add(if is_allowed { marks::ETCD_PERMITTED } else { marks::ETCD_DENIED }, 1);
    Ok(())
}

impl Tenants {
    /// For one run. The runs with a history and with TLS have these users. All other clients are
    /// `root` there, because of their certificate.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let random = SimRandom::new(setup.seed ^ 0x7e_4a);
        let next_at = if setup.history && setup.uses_tls { Nanos(0) } else { Nanos::MAX };
        let (tokens, calls) = (Default::default(), BTreeMap::new());
        let fleet = setup.seed.is_multiple_of(fleet::SEEDS).then(Fleet::default);
        Self {
            history,
            random,
            connection: None,
            steps: steps(fleet.is_some()),
            tokens,
            calls,
            until: Nanos(0),
            next_at,
            fleet,
        }
    }

    /// Begins the next step, or one call for each user.
    fn begin(&mut self, port: &mut ClientPort) {
        let now = port.now();
        let slot = self.random.below(port.nodes() as u64) as usize;
        let (_, connection) =
            self.connection.get_or_insert_with(|| port.connect_grpc(slot, 1 << 20));
        self.until = now.plus(millis(PATIENCE_MS));
        if let Some((method, request)) = self.steps.front() {
            let call = connection.call(method, None, request);
            self.calls.insert(call, None);
            return;
        }
        for (user, token) in USERS.into_iter().zip(&self.tokens) {
            let start = self.random.below(KEYS);
            let (method, end, request) = if self.random.chance(1, 2) {
                let put = PutRequest {
                    key: key(start),
                    value: now.0.to_string().into(),
                    ..Default::default()
                };
                ("KV/Put", start + 1, encode(&put))
            } else {
                let end = start + 1 + self.random.below(KEYS - start);
                let range =
                    RangeRequest { key: key(start), range_end: key(end), ..Default::default() };
                ("KV/Range", end, encode(&range))
            };
            let call = connection.call(method, Some(("token", token)), &request);
            self.calls.insert(call, Some((user, start..end)));
        }
        if let Some(fleet) = &mut self.fleet {
            fleet.begin(connection, PASSWORD);
        }
    }

    /// Lets the calls continue, and judges their outputs.
    fn run(&mut self) {
        let history = Rc::clone(&self.history);
        let history = &mut *history.borrow_mut();
        let Some((_, connection)) = &mut self.connection else { return };
        let outputs = connection.poll_all();
        let mut has_failed = connection.is_closed();
        for (call, output) in outputs {
            if let Some(fleet) = self.fleet.as_mut().filter(|fleet| fleet.owns(call)) {
                fleet.take(call, output, history);
                continue;
            }
            let is_login = matches!(self.steps.front(), Some(("Auth/Authenticate", _)));
            let verdict = match output {
                Output::Message(bytes) if is_login => {
                    decode(&bytes).map(|AuthenticateResponse { token, .. }| {
                        self.tokens[USERS.len() - self.steps.len()] = token
                    })
                }
                Output::End(status) => {
                    has_failed |= status.code == Code::Unavailable;
                    match self.calls.remove(&call).flatten() {
                        Some((user, keys)) => check_rights(user, &keys, &status, history),
                        None if status.code == Code::Ok
                            || !is_login && ALREADY_DONE.contains(&status) =>
                        {
                            self.steps.pop_front();
                            Ok(())
                        }
                        None => check_passing(&status),
                    }
                }
                Output::Broken(_) => return self.leave(),
                Output::Message(_) => Ok(()),
            };
            history.judge(verdict);
        }
        if has_failed {
            self.leave();
        }
    }

    fn leave(&mut self) {
        self.connection = None;
        self.calls.clear();
        self.fleet.iter_mut().for_each(Fleet::forget_calls);
    }
}

impl Clients for Tenants {
    fn next_at(&self) -> Nanos {
        self.next_at
    }

    fn act(&mut self, port: &mut ClientPort) {
        let think_ms = if self.steps.is_empty() { THINK_MS } else { THINK_MS / 4 };
        self.next_at = port.now().plus(millis(1 + self.random.below(think_ms)));
        let leaves = if self.calls.is_empty() {
            self.random.chance(1, 10)
        } else {
            self.until <= port.now()
        };
        if leaves {
            self.leave();
        }
        if self.calls.is_empty() {
            self.begin(port);
        }
        self.run();
    }

    fn woken(&mut self, token: usize, _port: &mut ClientPort) {
        if self.connection.as_ref().is_some_and(|(own, _)| *own == token) {
            self.run();
        }
    }

    fn stop(&mut self) {
        self.next_at = Nanos::MAX;
    }
}
