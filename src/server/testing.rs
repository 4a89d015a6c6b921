//! Connections without a socket, for unit tests and fuzzers.

use crate::clients::host::{Host, LoginStep, Receipt};
use crate::http::Pages;
use crate::http::page::{Answer, Responder};
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_etcd::{
    Api, Availability, Condition, LoginInputs, NodeMemory, NodePort, NodeView, ScratchJob,
};
use beachdb_proto::{Command, ErrorCode, Request};
use std::ops::Range;
use std::rc::Rc;

/// The HTTP port's answer to the first request in `input`, or `None` while that is not complete.
pub fn http_answer(input: &[u8], pages: &dyn Pages) -> Option<Answer> {
    let mut responder = Responder::new();
    responder.connection.input.extend_from_slice(input);
    responder.answer(pages, true)
}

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
    /// The shared state of etcd's API.
    pub api: Rc<Api>,
}

impl<R: Recorder> Host for FakeHost<R> {
    fn has_time(&self) -> bool {
        true
    }

    fn holds_connection(&mut self) -> bool {
        false
    }

    fn submit_request(
        &mut self,
        id: u64,
        request: Request<'_>,
        _wants_details: bool,
        time: Range<Nanos>,
        bytes: usize,
    ) -> Receipt {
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

    fn quiet_watches(&mut self) -> Vec<u64> {
        Vec::new()
    }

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

    fn condition(&self) -> Condition {
        Condition::default()
    }

    fn barrier(&self) -> Option<&'static str> {
        None
    }

    fn metrics(&self) -> String {
        "tides 2".into()
    }

    fn api(&self) -> &Rc<Api> {
        &self.api
    }

    fn history_from(&self) -> SequenceNumber {
        SequenceNumber::ZERO
    }

    fn availability(&self) -> Availability {
        Availability::Normal
    }

    fn memory(&self) -> Option<NodeMemory> {
        None
    }

    fn run_scratch_job(&mut self, _: u64, _: ScratchJob) {}

    fn count_refusals(&mut self, _: u64, _: u64) {}

    fn uses_tls(&self) -> bool {
        false
    }

    fn is_own_name(&self, name: &str) -> bool {
        name == "own"
    }

    fn needs_login(&self) -> bool {
        self.needs_login
    }
}
