//! [`FakeHost`]: the server behind one connection, for unit tests and fuzzers.

use crate::clients::host::LoginStep;
use crate::clients::host::{Host, HostNames, Intake, Policy, Receipt};
use crate::clients::rules::ClientRules;
use beachdb_base::Nanos;
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_etcd::{
    Accounts, Availability, CallObserver, Condition, Health, LoginInputs, NodePort, NodeView,
};
use beachdb_proto::{Command, ErrorCode, Request};
use std::ops::Range;
use std::rc::Rc;

/// Collects what a connection asks for.
pub trait Recorder {
    /// Takes a request of BeachDB's own protocols. `time` runs from its arrival to its deadline.
    fn request(&mut self, id: u64, request: Request<'_>, time: Range<Nanos>, bytes: usize);
    /// Takes a command of etcd's API.
    fn command(&mut self, command: Command<'_>);
}

/// A server without users, whose host name is `own`. The test answers its requests.
#[derive(Default)]
pub struct FakeHost<R> {
    /// What the connection has asked for.
    pub asked: R,
    /// What the node knows without a request.
    pub view: NodeView,
    /// The client must log in first.
    pub needs_login: bool,
    /// Every request is refused at once.
    pub is_busy: bool,
    /// The limits on etcd's API.
    pub rules: ClientRules,
}

impl<R: Recorder> Intake for FakeHost<R> {
    fn has_time(&self) -> bool {
        true
    }

    fn needs_login(&self) -> bool {
        self.needs_login
    }

    fn take(&mut self, id: u64, request: Request<'_>, time: Range<Nanos>, bytes: usize) -> Receipt {
        let login = matches!(request, Request::Auth(_)).then_some(LoginStep::Check);
        self.asked.request(id, request, time, bytes);
        Receipt { refusal: self.is_busy.then_some(ErrorCode::Busy), login }
    }
}

impl<R: Recorder> NodePort for FakeHost<R> {
    fn view(&self) -> NodeView {
        self.view
    }

    fn submit(&mut self, command: Command<'_>) {
        self.asked.command(command);
    }

    fn end_wait(&mut self, _: u64) {}
}

impl<R> Accounts for FakeHost<R> {
    fn account(&self, _: AccountKey<'_>) -> Option<Account> {
        None
    }

    fn note_user(&mut self, _: u64) {}

    fn unix_s(&self) -> u64 {
        0
    }

    fn login_inputs(&mut self) -> LoginInputs {
        LoginInputs::default()
    }

    fn stretch(&mut self, _: u64, _: &[u8], _: SlowSalt, _: Nanos) {}
}

impl<R> Health for FakeHost<R> {
    fn condition(&self) -> Condition {
        Condition::default()
    }

    fn barrier(&self) -> Option<&'static str> {
        None
    }

    fn metrics(&self) -> String {
        "tides 2".into()
    }

    fn observer(&self) -> Option<Rc<dyn CallObserver>> {
        None
    }
}

impl<R> HostNames for FakeHost<R> {
    fn accepts(&self, name: &str, needs_login: bool) -> bool {
        (needs_login && self.view.requires_login) || name == "own"
    }
}

impl<R: Recorder> Host for FakeHost<R> {
    fn policy(&self) -> Policy<'_> {
        Policy {
            rules: &self.rules,
            uses_tls: false,
            names: self,
            availability: Availability::Normal,
            memory: None,
            shared_values: None,
            deflections: None,
        }
    }

    fn holds_connection(&mut self) -> bool {
        false
    }

    fn count_refusals(&mut self, _: u64, _: u64) {}
}
