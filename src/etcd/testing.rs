//! [`FakeNode`]: a node for the tests of single calls.

use crate::{
    Api, Availability, Condition, LoginInputs, NodeMemory, NodePort, NodeView, ScratchJob,
};
use beachdb_base::access::{Account, AccountKey, SlowSalt, TokenHash};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::Command;
use std::rc::Rc;

/// Passes each command to a function, and answers none.
pub(crate) struct FakeNode<F> {
    pub view: NodeView,
    pub unix_s: u64,
    /// The only login token, and its user.
    pub token: Option<(TokenHash, Account)>,
    pub memory: Option<NodeMemory>,
    api: Rc<Api>,
    on_command: F,
}

impl<F: FnMut(Command<'_>)> FakeNode<F> {
    pub fn new(view: NodeView, on_command: F) -> Self {
        Self { view, unix_s: 0, token: None, memory: None, api: Rc::default(), on_command }
    }
}

impl<F: FnMut(Command<'_>)> NodePort for FakeNode<F> {
    fn view(&self) -> NodeView {
        self.view
    }

    fn submit(&mut self, command: Command<'_>) {
        (self.on_command)(command);
    }

    fn end_wait(&mut self, _: u64) {}

    fn quiet_watches(&mut self) -> Vec<u64> {
        Vec::new()
    }

    fn account(&self, key: AccountKey<'_>) -> Option<Account> {
        let (hash, account) = self.token.clone()?;
        (key == AccountKey::Token(hash)).then_some(account)
    }

    fn note_user(&mut self, _: u64) {}

    fn unix_s(&self) -> u64 {
        self.unix_s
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
        String::new()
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
        self.memory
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
        false
    }
}
