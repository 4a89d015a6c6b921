//! New users as a fault: an operator adds a user, who logs in at every node as soon as the operator
//! has the reply.
//!
//! ```text
//!  ADMIN access ─▶ leader ─▶ applied there ─▶ "done, by entry i"
//!    ─▶ AUTH at every node: some have not applied i, or have not received it
//! ```
//!
//! A node that does not know the user yet may reply so, and clients try the next node. It must not
//! reply that a valid token is wrong: [`crate::check::fresh`] checks this.
//!
//! Only [`Tenants`](crate::check::etcd::Tenants) make logins required.

use super::World;
use super::operator::Errand;
use beachdb_base::LogIndex;
use beachdb_base::access::{AccessChange, Secret, Token, User, Verifier};
use beachdb_proto::{AdminRequest, AuthRequest, ErrorCode, Request, Response};
use std::collections::BTreeMap;

/// The mark of a login.
pub const LOGGED_IN: &str = "new user logged in";
/// The mark of a login at a node that did not know the user yet.
pub const ASKED_AGAIN: &str = "new user told to ask again";

/// A user's name and token.
fn user(number: u64) -> (String, String) {
    (format!("user-{number}"), format!("token-of-{number}"))
}

impl World {
    /// The operator adds a user. Every second request may go to a follower, which forwards it.
    pub(super) fn add_user(&mut self) {
        let Some(leader) = self.leader() else { return };
        let number = self.operator.next_number();
        let (name, token) = user(number);
        let token = Token::parse(&token).map(|token| Verifier::new(&token, || number));
        let user = User { name, admin: false, token, certificate: None, grants: BTreeMap::new() };
        let change = AccessChange::Add(user).encode();
        let request = Request::Admin(AdminRequest::Access(Secret(&change)));
        let slot = if number.is_multiple_of(2) {
            number as usize / 2 % self.machines.len()
        } else {
            leader
        };
        self.ask(slot, Errand::User(number), 1, &request);
    }

    pub(super) fn login_answered(&mut self, response: &Response) {
        let mark = match response {
            Response::LoggedIn => LOGGED_IN,
            Response::Error(error) if error.code == ErrorCode::Busy => ASKED_AGAIN,
            _ => return,
        };
        self.marks.add(mark, 1);
    }

    /// This user logs in at every node. The id of each request is the `entry` that added it.
    pub(super) fn log_in(&mut self, number: u64, entry: LogIndex) {
        let (user, token) = user(number);
        let auth = AuthRequest { user: &user, token: Secret(token.as_bytes()) };
        for slot in 0..self.machines.len() {
            self.ask(slot, Errand::Login, entry.0, &Request::Auth(auth));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::RunOptions;
    use beachdb_base::Nanos;
    use beachdb_env::Lane;

    #[test]
    fn a_new_user_logs_in_at_the_leader_and_is_told_to_ask_again_at_a_node_that_lags() {
        let mut world = World::new(&RunOptions::given(1, 3, 0.0), Vec::new(), false, None);
        world.found(3);
        world.run_until(Nanos::from_millis(6_000)).unwrap();
        let follower = (world.leader().unwrap() + 1) % 3;
        world.machines[follower].faults.hung_until[Lane::Log as usize] = Nanos::MAX;

        world.add_user();
        world.run_until(Nanos::from_millis(7_000)).unwrap();
        assert!(world.marks.get(LOGGED_IN) > 0 && world.marks.get(ASKED_AGAIN) > 0);
    }
}
