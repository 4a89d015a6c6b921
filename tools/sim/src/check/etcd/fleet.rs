//! [`Fleet`]: more clients of one user than the first limit of tokens had room for.
//!
//! Their logins make the leader raise that limit, and the replicas must agree on the tokens across
//! crashes and snapshots. A login costs a real hash of its password, so only a few runs have a
//! fleet.
//!
//! The limit stays while a member is too old for the new one. So the end of the oldest token is no
//! violation, and its survival is a mark.

use super::{decode, encode};
use crate::check::history::History;
use crate::check::marks;
use crate::wire::{CallId, GrpcConnection, Output};
use beachdb_etcd::Code;
use beachdb_etcd::messages::{AuthenticateRequest, AuthenticateResponse, Empty};
use std::collections::BTreeSet;

/// One seed in this many has a fleet, if its run has logins.
pub const SEEDS: u64 = 256;
pub const USER: &str = "fleet";
const LOGINS: usize = 1_100;
const AT_ONCE: usize = 32;

#[derive(Default)]
pub struct Fleet {
    logins: usize,
    first_token: Option<String>,
    calls: BTreeSet<CallId>,
    /// The call that uses the first token.
    probe: Option<CallId>,
}

impl Fleet {
    /// Begins further logins. After the last one, it uses the first token.
    pub fn begin(&mut self, connection: &mut GrpcConnection, password: &str) {
        let login = AuthenticateRequest { name: USER.into(), password: password.into() };
        while self.logins < LOGINS && self.calls.len() < AT_ONCE {
            self.calls.insert(connection.call("Auth/Authenticate", None, &encode(&login)));
        }
        if self.calls.is_empty() {
            let token = self.first_token.as_deref().map(|token| ("token", token));
            let request = encode(&Empty::default());
            self.probe = Some(connection.call("Cluster/MemberList", token, &request));
            self.calls.extend(self.probe);
        }
    }

    pub fn owns(&self, call: CallId) -> bool {
        self.calls.contains(&call)
    }

    pub fn take(&mut self, call: CallId, output: Output, history: &mut History) {
        let is_probe = self.probe == Some(call);
        match output {
            Output::Message(bytes) if !is_probe => {
                history.judge(decode(&bytes).map(|AuthenticateResponse { token, .. }| {
                    self.first_token.get_or_insert(token);
                    self.logins += 1;
                }));
            }
            Output::Message(_) => {}
            Output::End(status) => {
                self.calls.remove(&call);
                if status.code == Code::Ok && is_probe {
                    history.marks.add(marks::FLEET_KEPT, 1);
                }
            }
            Output::Broken(_) => _ = self.calls.remove(&call),
        }
    }

    /// The connection has ended.
    pub fn forget_calls(&mut self) {
        self.calls.clear();
    }
}
