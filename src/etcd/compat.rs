//! [`Backend`]: a node that takes [`Request`]s and returns [`Response`]s.

use crate::internal::{Accounts, Health, NodePort};
use crate::{CallObserver, Calls, Condition, LoginInputs, NodeView, Status};
use beachdb_base::Nanos;
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_proto::internal::{Command, Operation, Refusal, Reply};
use beachdb_proto::{ErrorReply, Request, Response};
use std::rc::Rc;

/// The node, as one connection sees it.
pub trait Backend {
    /// Its state now.
    fn view(&self) -> NodeView;
    /// Sends a request, whose size is `bytes`. Its reply comes through [`Calls::reply`].
    fn request(&mut self, id: u64, request: Request<'_>, deadline: Nanos, bytes: usize);
    /// Makes the node answer immediately: a watch without a change, or a list of leases without
    /// asking the leader.
    fn end_wait(&mut self, id: u64);
    /// The next request is a watch whose reply must begin with the previous values of its keys.
    fn include_previous(&mut self, id: u64);
    /// Looks up a user. By default there are no users, and the following methods have no effect.
    fn account(&self, _key: AccountKey<'_>) -> Option<Account> {
        None
    }
    /// The next requests belong to the user with this id. The id 0 means that they have no login.
    fn act_as(&mut self, _user: u64) {}
    /// The time in seconds since 1970.
    fn unix_s(&self) -> u64 {
        0
    }
    /// The inputs for a new token or password. The random bits differ in each call.
    fn login_inputs(&mut self) -> LoginInputs {
        LoginInputs::default()
    }
    /// Computes the slow hash of a password, which arrives through [`Calls::reply`] as a
    /// [`Response::Value`]. It is called only if [`LoginInputs::has_login_tokens`].
    fn stretch(&mut self, _id: u64, _password: &[u8], _salt: SlowSalt) {}
    /// The state that probes report.
    fn condition(&self) -> Condition {
        Condition::default()
    }

    /// The name of the node's state, if it refuses linearizable requests even with a leader.
    fn barrier(&self) -> Option<&'static str> {
        None
    }
    /// The page `/metrics`.
    fn metrics(&self) -> String {
        String::new()
    }
    /// Who counts the ended calls.
    fn observer(&self) -> Option<Rc<dyn CallObserver>> {
        None
    }
}

impl<B: Backend> NodePort for B {
    fn view(&self) -> NodeView {
        Backend::view(self)
    }
    fn end_wait(&mut self, id: u64) {
        Backend::end_wait(self, id)
    }

    /// [`Accounts::note_user`] has named the user already.
    fn submit(&mut self, command: Command<'_>) {
        let Command { id, deadline, bytes, .. } = command;
        if matches!(command.operation, Operation::Watch(watch) if watch.with_previous) {
            self.include_previous(id);
        }
        command.as_request(|request| self.request(id, request, deadline, bytes));
        if command.is_stale && matches!(command.operation, Operation::Lease(_)) {
            Backend::end_wait(self, id);
        }
    }
}

impl<B: Backend> Accounts for B {
    fn account(&self, key: AccountKey<'_>) -> Option<Account> {
        Backend::account(self, key)
    }
    fn note_user(&mut self, user: u64) {
        Backend::act_as(self, user)
    }
    fn unix_s(&self) -> u64 {
        Backend::unix_s(self)
    }
    fn login_inputs(&mut self) -> LoginInputs {
        Backend::login_inputs(self)
    }
    fn stretch(&mut self, id: u64, password: &[u8], salt: SlowSalt, _deadline: Nanos) {
        Backend::stretch(self, id, password, salt)
    }
}

impl<B: Backend> Health for B {
    fn condition(&self) -> Condition {
        Backend::condition(self)
    }
    fn barrier(&self) -> Option<&'static str> {
        Backend::barrier(self)
    }
    fn metrics(&self) -> String {
        Backend::metrics(self)
    }
    fn observer(&self) -> Option<Rc<dyn CallObserver>> {
        Backend::observer(self)
    }
}

impl Calls {
    /// Lets the tasks continue, and passes their requests to the node.
    pub fn run(&mut self, now: Nanos, node: &mut impl Backend) {
        self.poll(now, node);
    }

    /// Delivers the node's reply to a request.
    pub fn reply(&mut self, id: u64, response: &Response) {
        self.deliver(id, Reply::of_response(response));
    }

    /// Tells the node about a user who is still valid, if an open call has one.
    pub fn find_user(&mut self, node: &mut impl Backend) {
        self.note_valid_user(node);
    }
}

impl From<ErrorReply> for Status {
    fn from(error: ErrorReply) -> Self {
        Refusal::of_error(error).into()
    }
}
