//! Tokens, with a node whose clock and state the test sets.

use super::*;
use crate::testing::FakeNode;
use crate::{CallId, Calls, Head, NodeView, Output, route};
use beachdb_base::Nanos;
use beachdb_base::access::AccessEntry;
use beachdb_base::txn::TxnResult;
use beachdb_proto::{Command, Effect, ErrorCode, ErrorReply, Operation};

const USER: u64 = 7;

struct KeepAlive;

impl Head for KeepAlive {
    fn method(&self) -> &str {
        "POST"
    }

    fn path(&self) -> &str {
        "/etcdserverpb.Lease/LeaseKeepAlive"
    }

    fn header(&self, name: &str) -> Option<&str> {
        match name {
            "content-type" => Some("application/grpc"),
            "token" => Some("b.token"),
            _ => None,
        }
    }
}

/// A node with one token, which applies its uses immediately.
#[derive(Default)]
struct Node {
    unix_s: u64,
    /// `None`: the node has not applied the token.
    used_s: Option<u64>,
    uses: usize,
    reads: Vec<u64>,
}

impl Node {
    fn port(&mut self) -> FakeNode<impl FnMut(Command<'_>)> {
        let view = NodeView {
            requires_login: true,
            has_leader: true,
            max_txn_ops: 1,
            ..NodeView::default()
        };
        let (unix_s, used_s) = (self.unix_s, self.used_s);
        let mut port = FakeNode::new(view, |command| {
            let Operation::Change(change) = command.operation else {
                return self.reads.push(command.id);
            };
            let Ok(AccessEntry::TokenUse(token)) = *change else { panic!("no use") };
            self.used_s = Some(token.used_s);
            self.uses += 1;
        });
        let account = Account {
            id: USER,
            name: "app".into(),
            is_admin: false,
            verifier: Verifier::NOBODY,
            used_s,
        };
        port.token = used_s.map(|_| (TokenHash::of("b.token"), account));
        port.unix_s = unix_s;
        port
    }
}

fn run(calls: &mut Calls, node: &mut Node) {
    while calls.is_runnable() {
        calls.poll(Nanos::ZERO, &mut node.port());
    }
}

fn open(node: &mut Node) -> (Calls, CallId) {
    let mut calls = Calls::default();
    let id = calls.open(Nanos::ZERO, route::route(&KeepAlive, &node.port()).unwrap());
    run(&mut calls, node);
    (calls, id)
}

#[test]
fn open_stream_keeps_its_token_valid() {
    let mut node = Node { used_s: Some(0), ..Node::default() };
    let (mut calls, id) = open(&mut node);
    let mut pass = |calls: &mut Calls, seconds| {
        for _ in 0..seconds {
            node.unix_s += 1;
            calls.tick();
            run(calls, &mut node);
        }
        let unix_s = node.unix_s;
        let is_valid = account_of(&node.port(), "b.token", unix_s).is_some();
        (is_valid, node.uses)
    };
    // A use is recorded at the first lookup after each step, which is every 640 s.
    assert_eq!(pass(&mut calls, 6_400), (true, 10));
    calls.close(id);
    assert_eq!(pass(&mut calls, TOKEN_IDLE_S - 1), (true, 10));
    assert_eq!(pass(&mut calls, 1), (false, 10));
}

#[test]
fn unknown_token_waits_for_the_leader() {
    let no_leader = Response::Error(ErrorReply::new(ErrorCode::NotLeader, Effect::None, ""));
    let caught_up =
        Response::Txn(TxnResult { seq: Default::default(), succeeded: true, ops: Vec::new() });
    for (reply, used_s, status) in [
        (&caught_up, Some(0), None),
        (&caught_up, None, Some(Status::BAD_TOKEN)),
        (&no_leader, None, Some(Status::NO_LEADER)),
    ] {
        let mut node = Node::default();
        let (mut calls, id) = open(&mut node);
        assert_eq!((calls.take_output_of(id), node.reads.len()), (None, 1));
        node.used_s = used_s;
        calls.deliver(node.reads[0], reply.clone().into());
        run(&mut calls, &mut node);
        assert!(!calls.is_busy(), "the server's own read must not keep a connection open");
        assert_eq!(calls.take_output_of(id), status.map(Output::End));
    }
}
