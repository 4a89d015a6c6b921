//! Tokens, with a node whose clock and state the test sets.

use super::*;
use crate::Backend;
use crate::{CallId, Calls, Head, NodeView, Output, route};
use beachdb_base::Nanos;
use beachdb_base::access::AccessEntry;
use beachdb_base::txn::TxnResult;
use beachdb_proto::{AdminRequest, Effect, ErrorCode, ErrorReply, Request};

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

impl Backend for Node {
    fn view(&self) -> NodeView {
        NodeView { requires_login: true, has_leader: true, max_txn_ops: 1, ..NodeView::default() }
    }

    fn request(&mut self, id: u64, request: Request<'_>, _: Nanos, _: usize) {
        let Request::Admin(AdminRequest::Access(change)) = request else {
            return self.reads.push(id);
        };
        let Ok(AccessEntry::TokenUse(token)) = AccessEntry::decode(change.0) else {
            panic!("no use")
        };
        self.used_s = Some(token.used_s);
        self.uses += 1;
    }

    fn end_wait(&mut self, _: u64) {}

    fn include_previous(&mut self, _: u64) {}

    fn account(&self, key: AccountKey<'_>) -> Option<Account> {
        let used_s =
            Some(self.used_s.filter(|_| key == AccountKey::Token(TokenHash::of("b.token")))?);
        Some(Account {
            id: USER,
            name: "app".into(),
            is_admin: false,
            verifier: Verifier::NOBODY,
            replaced: None,
            used_s,
        })
    }

    fn unix_s(&self) -> u64 {
        self.unix_s
    }
}

fn run(calls: &mut Calls, node: &mut Node) {
    while calls.is_runnable() {
        calls.run(Nanos::ZERO, node);
    }
}

fn open(node: &mut Node) -> (Calls, CallId) {
    let mut calls = Calls::default();
    let id = calls.open(Nanos::ZERO, route(&KeepAlive, |_, _| true).unwrap());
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
        (account_of(&node, "b.token", node.unix_s).is_some(), node.uses)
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
        calls.reply(node.reads[0], reply);
        run(&mut calls, &mut node);
        assert!(!calls.is_busy(), "the server's own read must not keep a connection open");
        assert_eq!(calls.take_output_of(id), status.map(Output::End));
    }
}
