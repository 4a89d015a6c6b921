//! Passes logins to the node, after their [delay](crate::login_delays), and counts those that fail.

use super::serving::Input;
use super::{EventLoop, Front};
use crate::client::ClientKey;
use crate::connection::{Incoming, LoginStep, Sink};
use crate::login_delays::DELAY_NS;
use crate::refused_clients::Cause;
use crate::service::Service;
use beachdb_base::Nanos;
use beachdb_base::access::Verifier;
use beachdb_base::breakdown::Breakdown;
use beachdb_node::{Action, Origin};
use beachdb_proto::{AuthRequest, Effect, ErrorCode, ErrorReply, Opcode, Response};

impl<S: Service> Front<'_, S> {
    /// An AUTH has arrived.
    pub(super) fn begin_login(&mut self, incoming: &Incoming<'_>, auth: AuthRequest<'_>) {
        if std::mem::take(&mut self.is_vouched) {
            return self.check_login(incoming, auth);
        }
        let from = (self.conn, self.address.ip());
        self.login_step = self.login_delays.arrive(self.at, from, incoming, auth);
        match self.login_step {
            LoginStep::Check => self.check_login(incoming, auth),
            LoginStep::Delay => {}
            LoginStep::Refuse => {
                let message = "turn: logins from this address have failed, and too many logins as this \
                               user are waiting; retry";
                let error = ErrorReply {
                    retry_after_ms: (DELAY_NS / 1_000_000) as u32,
                    ..ErrorReply::new(ErrorCode::Busy, Effect::None, message)
                };
                self.effects.push(Action::Reply {
                    origin: Origin { conn: self.conn, request_id: incoming.request_id },
                    opcode: Opcode::Auth,
                    response: Response::Error(error),
                    path: Breakdown::begun(incoming.received_at, incoming.bytes),
                });
            }
        }
    }

    /// Lets the node check a login.
    pub(super) fn check_login(&mut self, incoming: &Incoming<'_>, auth: AuthRequest<'_>) {
        self.pass_on(incoming);
        self.has_new_user = true;
        let refusal = self.refusal(incoming.request_id);
        // A node that lags answers a wrong token with BUSY, which also reveals that it is wrong.
        if refusal.is_some() {
            self.login_delays.failed(self.at, self.address.ip());
        }
        if refusal == Some(ErrorCode::AuthFailed) {
            let is_known = self.service.verifier(auth.user) != Verifier::NOBODY;
            let cause = if is_known { Cause::WrongToken } else { Cause::UnknownUser };
            self.refused_clients.note(self.now, self.address, Some(auth.user), cause);
        }
    }
}

impl<S: Service> EventLoop<S> {
    pub(super) fn check_due_logins(&mut self, now: Nanos) {
        while let Some(login) = self.login_delays.take_due(now) {
            self.serve(now, self.clock.now(), ClientKey::of(login.conn), Input::Login(login));
        }
    }
}
