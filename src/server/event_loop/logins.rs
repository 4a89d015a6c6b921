//! Passes logins to the node, after their [delay](crate::clients::login_delays) and their
//! [slow hash](crate::clients::password_lane), and counts those that fail.

use super::EventLoop;
use super::context::Context;
use super::dispatcher::Dispatcher;
use super::serving::Input;
use crate::clients::client::ClientKey;
use crate::clients::host::LoginStep;
use crate::clients::login_delays::{DELAY_NS, WaitingLogin};
use crate::clients::password_lane::{Waiter, stretch};
use crate::clients::refused_clients::Cause;
use crate::jobs::{self, JobResult};
use crate::peers::known_incarnation;
use beachdb_base::access::Verifier;
use beachdb_base::breakdown::Breakdown;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::Lane;
use beachdb_node::Origin;
use beachdb_proto::peer::ReportFrame;
use beachdb_proto::{AuthRequest, Command, Effect, ErrorCode, ErrorReply, Opcode, Response};
use bytes::Bytes;

const TOO_MANY_HASHES: &str =
    "turn: too many passwords from this address wait for their hash; retry";
const HASH_TOO_LATE: &str =
    "the password cannot be hashed in time, because too many logins are waiting; retry";

impl Dispatcher<'_> {
    /// An AUTH has arrived.
    pub fn begin_login(&mut self, command: &Command<'_>, auth: AuthRequest<'_>) -> LoginStep {
        let address = self.address.ip();
        let is_slow = self.cx.service.node().verifier(auth.user).slow_salt().is_some();
        if is_slow && !self.admits_hash(command.id) {
            return LoginStep::Refuse;
        }
        match self.login_delays.arrive(self.at, (self.conn, address), command, auth) {
            LoginStep::Check => self.continue_login(WaitingLogin::new(self.conn, command, auth)),
            LoginStep::Delay => LoginStep::Delay,
            LoginStep::Refuse => {
                let message = "turn: logins from this address have failed, and too many logins as this \
                               user are waiting; retry";
                self.refuse_login(command.id, message);
                LoginStep::Refuse
            }
        }
    }

    /// A login needs no further delay.
    pub fn continue_login(&mut self, login: WaitingLogin) -> LoginStep {
        let salt = self.cx.service.node().verifier(login.auth().user).slow_salt();
        if let Some(salt) = salt.filter(|_| !login.is_stretched) {
            self.passwords.push(self.at, self.address.ip(), Waiter::Login(login), salt);
            return LoginStep::Delay;
        }
        self.check_login(login.command(), login.auth());
        LoginStep::Check
    }

    /// Refuses a request if too many passwords of its client's address wait for their hash.
    pub fn admits_hash(&mut self, request_id: u64) -> bool {
        let is_full = self.passwords.is_full(self.address.ip());
        if is_full {
            self.refuse_login(request_id, TOO_MANY_HASHES);
        }
        !is_full
    }

    fn refuse_login(&mut self, request_id: u64, message: &str) {
        let error = ErrorReply {
            retry_after_ms: (DELAY_NS / 1_000_000) as u32,
            ..ErrorReply::new(ErrorCode::Busy, Effect::None, message)
        };
        let origin = Origin { conn: self.conn, request_id };
        self.cx.reply(origin, Opcode::Auth, Response::Error(error), Breakdown::begun(self.at, 0));
    }

    /// Lets the node check a login.
    fn check_login(&mut self, command: Command<'_>, auth: AuthRequest<'_>) {
        let id = command.id;
        self.cx.service.submit(self.at, self.conn, command, &mut self.cx.actions);
        self.has_new_user = true;
        let refusal = self.refusal(id);
        // A node that lags answers a wrong token with BUSY, which also reveals that it is wrong.
        if refusal.is_some() {
            self.login_delays.failed(self.at, self.address.ip());
        }

        let is_known = self.cx.service.node().verifier(auth.user) != Verifier::NOBODY;
        if let Some(audit) = &mut self.cx.audit {
            // A name that no user has may be a token, because the client may have swapped the two.
            let origin = Origin { conn: self.conn, request_id: id };
            audit.checked_login(origin, self.address, is_known.then_some(auth.user));
        }
        if refusal == Some(ErrorCode::AuthFailed) {
            let cause = if is_known { Cause::WrongToken } else { Cause::UnknownUser };
            self.admin.note_failed_login(self.cx.now, self.address, auth.user, cause);
        }
    }
}

impl EventLoop {
    /// Starts the next slow hash, unless one is running.
    pub(super) fn start_password_hash(&mut self) {
        if !self.passwords.can_begin() {
            return;
        }

        let now = self.cx.now;
        let is_open = |conn| self.clients.get(ClientKey::of(conn)).is_some();
        for origin in self.passwords.take_late(now).into_iter().filter(|it| is_open(it.conn)) {
            let error = ErrorReply::new(ErrorCode::DeadlineExceeded, Effect::None, HASH_TOO_LATE);
            self.cx.reply(origin, Opcode::Auth, Response::Error(error), Breakdown::begun(now, 0));
        }

        if let Some((waiter, salt)) = self.passwords.begin(is_open) {
            jobs::submit(&*self.cx.jobs, Lane::Names, move || {
                let hash = stretch(waiter.password(), salt);
                JobResult::PasswordHash(waiter, hash)
            });
        }
    }

    /// Asks the members for the reports that the [login clock](crate::clients::login_clock) needs.
    pub(super) fn ask_for_clocks(&mut self) {
        let Context { now, service, peers, login_clock, .. } = &mut self.cx;
        if !service.node().requires_login() {
            return;
        }

        let is_member = |node| known_incarnation(service.node(), node) != 0;
        login_clock.retain(is_member);
        let is_due = |node: &_| is_member(*node) && login_clock.take_request(*now, *node);
        let due: Vec<_> = peers.reporters().filter(is_due).collect();
        for node in due {
            peers.send_report(node, &ReportFrame { json: Bytes::new() });
            peers.flush(*now);
        }
    }

    /// Continues the request that has waited for this slow hash.
    pub(super) fn use_hash(&mut self, waiter: Waiter, hash: Vec<u8>) {
        match waiter {
            Waiter::Login(mut login) => {
                login.token = hash;
                login.is_stretched = true;
                self.serve(self.cx.clock.now(), ClientKey::of(login.conn), Input::Login(login));
            }
            Waiter::Call { origin, .. } => {
                let seq = SequenceNumber::ZERO;
                let response = Response::Value { seq, applied: seq, value: hash.into() };
                self.cx.reply(origin, Opcode::Auth, response, Breakdown::begun(self.cx.now, 0));
            }
        }
    }

    pub(super) fn check_due_logins(&mut self, now: Nanos) {
        while let Some(login) = self.login_delays.take_due(now) {
            self.serve(self.cx.clock.now(), ClientKey::of(login.conn), Input::Login(login));
        }
    }
}
