//! New users as a fault: an operator adds a user, who logs in at every node as soon as the operator
//! has the reply.
//!
//! ```text
//!  ADMIN access ─▶ leader ─▶ applied there ─▶ "done, by entry i"
//!    ─▶ AUTH at every node: some have not applied i, or have not received it
//! ```
//!
//! A node that does not know the user yet may reply so, and clients try the next node. It must not
//! reply that a valid token is wrong: [`super::check::fresh`] checks this.
//!
//! Only [`Tenants`](super::check::etcd::Tenants) make logins required. `Callers` then gives all
//! other clients an admin's rights, so that they are served as before.

use super::slot::Item;
use super::world::{Core, OPERATOR_CONN};
use beachdb_base::LogIndex;
use beachdb_base::access::{AccessChange, SERVER_USER, Secret, Token, User, Verifier};
use beachdb_node::Origin;
use beachdb_proto::{AdminRequest, AuthRequest, ErrorCode, Request, Response};
use std::collections::{BTreeMap, BTreeSet};

/// Users are added on this connection. The connection and the request of each login are numbered
/// after it, by the entry that added the user.
pub const LOGIN_CONN: u64 = OPERATOR_CONN | 1 << 62;
/// The mark of a login.
pub const LOGGED_IN: &str = "new user logged in";
/// The mark of a login at a node that did not know the user yet.
pub const ASKED_AGAIN: &str = "new user told to ask again";

/// The users of the requests that are on their way to a node.
#[derive(Debug, Default)]
pub(super) struct Callers {
    /// The user of the next request, for each connection that has named one.
    acting: BTreeMap<u64, u64>,
    /// By connection and request.
    in_flight: BTreeMap<(u64, u64), u64>,
    /// The watches among them that need previous values.
    pub with_previous: BTreeSet<Origin>,
}

impl Callers {
    pub fn act_as(&mut self, conn: u64, user: u64) {
        self.acting.insert(conn, user);
    }

    pub fn sent(&mut self, Origin { conn, request_id }: Origin) {
        self.in_flight.extend(self.acting.get(&conn).map(|user| ((conn, request_id), *user)));
    }

    /// The user of a request that has arrived; `None` if its connection decides.
    pub fn take(&mut self, Origin { conn, request_id }: Origin) -> Option<u64> {
        let is_admin = !self.acting.is_empty() && conn <= LOGIN_CONN;
        self.in_flight.remove(&(conn, request_id)).or(is_admin.then_some(SERVER_USER))
    }
}

/// A user's name and token.
fn user(number: u64) -> (String, String) {
    (format!("user-{number}"), format!("token-of-{number}"))
}

impl Core {
    /// The operator adds a user. Every second request may go to a follower, which forwards it.
    pub(super) fn add_user(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.operator.users += 1;
        let number = self.operator.users;
        let (name, token) = user(number);
        let token = Token::parse(&token).map(|token| Verifier::new(&token, || number));
        let user = User { name, admin: false, token, certificate: None, grants: BTreeMap::new() };
        let change = AccessChange::Add(user).encode();
        let request = Request::Admin(AdminRequest::Access(Secret(&change)));
        let slot =
            if number.is_multiple_of(2) { number as usize / 2 % self.slots.len() } else { leader };
        self.ask(slot, LOGIN_CONN, number, &request);
    }

    /// An answer on one of these connections.
    pub(super) fn login_answered(&mut self, origin: Origin, response: &Response) {
        if origin.conn == LOGIN_CONN {
            if let Response::Written { index, .. } = response {
                self.log_in(origin.request_id, *index);
            }
            return;
        }
        let mark = match response {
            Response::LoggedIn => LOGGED_IN,
            Response::Error(error) if error.code == ErrorCode::Busy => ASKED_AGAIN,
            _ => return,
        };
        *self.struck.entry(mark).or_default() += 1;
    }

    /// This user, added by `entry`, logs in at every node that is up.
    fn log_in(&mut self, number: u64, entry: LogIndex) {
        let (user, token) = user(number);
        let auth = AuthRequest { user: &user, token: Secret(token.as_bytes()) };
        let conn = LOGIN_CONN + entry.0;
        for slot in 0..self.slots.len() {
            self.ask(slot, conn, entry.0, &Request::Auth(auth));
            self.give(slot, Item::Closed { conn });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check;
    use crate::faults::{Fault, TimedFault};
    use crate::run::run;
    use crate::shape::RunOptions;

    #[test]
    fn a_new_user_logs_in_at_the_leader_and_is_told_to_ask_again_elsewhere() {
        let plan = vec![TimedFault { at_ms: 6_000, fault: Fault::NewUser }];
        let report = run(&RunOptions::given(1, 3, 0.2), Some(plan), check::harness, false);
        assert_eq!(report.violation, None);
        let marks = [LOGGED_IN, ASKED_AGAIN].map(|mark| report.marks.0[mark]);
        assert!(marks.iter().all(|times| *times > 0), "{marks:?}");
    }
}
