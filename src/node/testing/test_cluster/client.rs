//! The client of a [`Cluster`]. It uses connection 1 of each node.
//!
//! | Methods | What happens after the request has arrived |
//! |---|---|
//! | `submit…` | Nothing. The node's turn stays open |
//! | `send…` | The cluster settles |
//! | `…_now` | The node alone settles, and must have replied without any time passing |
//! | All others | Time passes until the reply is there |

use super::{Cluster, STEP_MS};
use crate::test_requests::{delete_batch, get_request, put_batch, value_of, write_request};
use crate::{Event, Origin};
use beachdb_base::LogIndex;
use beachdb_base::access::SERVER_USER;
use beachdb_base::batch::WriteBatch;
use beachdb_base::{Member, NodeId};
use beachdb_proto::AdminRequest;
use beachdb_proto::{ErrorReply, HelloRequest, Request, Response, ScanReply, ScanRequest};

const DEADLINE_MS: u64 = 10_000;

/// A command of an operator who has all rights.
#[derive(Clone, Debug)]
pub(crate) enum Admin {
    /// Adds a node, which answers the leader's probe as this member.
    AddLearner(Member),
    Promote(NodeId),
    Remove(NodeId),
    Transfer(Option<NodeId>),
}

impl Cluster {
    pub fn submit(&mut self, node: u64, request: Request<'_>, deadline_ms: u64) -> Origin {
        let origin = Origin { conn: 1, request_id: self.next_request() };
        self.driver(node).request(origin, request, deadline_ms);
        origin
    }

    pub fn submit_put(&mut self, node: u64, key: &str, value: &str) -> Origin {
        self.submit_put_within(node, key, value, DEADLINE_MS)
    }

    pub fn submit_put_within(
        &mut self,
        node: u64,
        key: &str,
        value: &str,
        deadline_ms: u64,
    ) -> Origin {
        self.submit(node, write_request(&put_batch(key, value)), deadline_ms)
    }

    pub fn submit_get(&mut self, node: u64, key: &str) -> Origin {
        self.submit(node, get_request(key), DEADLINE_MS)
    }

    #[track_caller]
    pub fn answer_now(&mut self, node: u64, origin: Origin) -> Response {
        self.driver(node).settle();
        self.reply(node, origin).expect("an answer")
    }

    #[track_caller]
    pub fn ask_now(&mut self, node: u64, request: Request<'_>) -> Response {
        let origin = self.submit(node, request, DEADLINE_MS);
        self.answer_now(node, origin)
    }

    #[track_caller]
    pub fn write_now(&mut self, node: u64, batch: &WriteBatch) -> Response {
        self.ask_now(node, write_request(batch))
    }

    /// Puts a value, and checks that it is written.
    #[track_caller]
    pub fn put_now(&mut self, node: u64, key: &str, value: &str) {
        let reply = self.write_now(node, &put_batch(key, value));
        assert!(matches!(reply, Response::Written { .. }), "{reply:?}");
    }

    #[track_caller]
    pub fn get_now(&mut self, node: u64, key: &str) -> Option<String> {
        value_of(self.ask_now(node, get_request(key)))
    }

    #[track_caller]
    pub fn scan_now(&mut self, node: u64, request: ScanRequest<'_>) -> ScanReply {
        match self.ask_now(node, Request::Scan(request)) {
            Response::Scan(page) => page,
            other => panic!("{other:?}"),
        }
    }

    pub fn next_request(&mut self) -> u64 {
        self.next_request += 1;
        self.next_request - 1
    }

    pub fn send(&mut self, node: u64, request: Request<'_>) -> Origin {
        let origin = self.submit(node, request, DEADLINE_MS);
        self.settle();
        origin
    }

    pub fn send_put(&mut self, node: u64, key: &str, value: &str) -> Origin {
        self.send_batch(node, &put_batch(key, value))
    }

    pub fn send_batch(&mut self, node: u64, batch: &WriteBatch) -> Origin {
        self.send(node, write_request(batch))
    }

    pub fn send_delete(&mut self, node: u64, key: &str) -> Origin {
        self.send_batch(node, &delete_batch(key))
    }

    pub fn send_get(&mut self, node: u64, key: &str) -> Origin {
        self.send(node, get_request(key))
    }

    pub fn reply(&mut self, node: u64, origin: Origin) -> Option<Response> {
        self.driver(node).take_reply(origin)
    }

    /// A request and its reply.
    pub fn ask(&mut self, node: u64, request: Request<'_>) -> Response {
        let origin = self.send(node, request);
        self.answer(node, origin)
    }

    /// Waits for the reply.
    pub fn answer(&mut self, node: u64, origin: Origin) -> Response {
        for _ in 0..2_000 {
            if let Some(reply) = self.reply(node, origin) {
                return reply;
            }
            self.pass(STEP_MS);
        }
        panic!("no answer");
    }

    /// A put that must be acknowledged, if need be after a while.
    pub fn put(&mut self, node: u64, key: &str, value: &str) {
        for _ in 0..500 {
            let origin = self.send_put(node, key, value);
            match self.answer(node, origin) {
                Response::Written { .. } => return,
                Response::Error(e) if e.safe_to_retry() => self.pass(STEP_MS),
                other => panic!("put {key}: {other:?}"),
            }
        }
        panic!("put {key} is refused again and again");
    }

    pub fn get(&mut self, node: u64, key: &str) -> Option<String> {
        let origin = self.send_get(node, key);
        value_of(self.answer(node, origin))
    }

    /// A session's id.
    pub fn register(&mut self, node: u64) -> u64 {
        match self.ask(node, Request::Register) {
            Response::Registered(registered) => registered.client_id,
            other => panic!("{other:?}"),
        }
    }

    /// A put of a session.
    pub fn put_as(
        &mut self,
        node: u64,
        session: u64,
        sequence: u64,
        key: &str,
        value: &str,
    ) -> Result<LogIndex, ErrorReply> {
        let mut batch = put_batch(key, value);
        batch.set_client(session, sequence, 1);
        let origin = self.send_batch(node, &batch);
        match self.answer(node, origin) {
            Response::Written { index, .. } => Ok(index),
            Response::Error(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    /// An operator's command, tried again while the node is busy.
    pub fn admin(&mut self, node: u64, command: Admin) -> Result<LogIndex, ErrorReply> {
        for _ in 0..500 {
            let origin = Origin { conn: 2, request_id: self.next_request() };
            let request = match &command {
                Admin::AddLearner(member) => AdminRequest::Add {
                    node: member.replica.node,
                    peer_address: &member.peer_address,
                },
                Admin::Promote(node) => AdminRequest::Promote(*node),
                Admin::Remove(node) => AdminRequest::Remove(*node),
                Admin::Transfer(to) => AdminRequest::Transfer(*to),
            };
            let driver = self.driver(node);
            let probes = driver.introductions.len();
            driver.submit(origin, Request::Admin(request), DEADLINE_MS, |it| {
                it.user = Some(SERVER_USER)
            });
            if let Admin::AddLearner(member) = &command
                && let Some((token, ..)) = driver.introductions.split_off(probes).pop()
            {
                driver.event(Event::Introduced { token, result: Ok(member.clone()) });
            }
            self.settle();
            match self.answer(node, origin) {
                Response::Written { index, .. } => return Ok(index),
                Response::Error(e) if e.code == beachdb_proto::ErrorCode::Busy => {
                    self.pass(STEP_MS)
                }
                Response::Error(error) => return Err(error),
                other => panic!("{other:?}"),
            }
        }
        panic!("{command:?} is refused again and again");
    }

    /// The client of [`Cluster::send`] asks every running node for `NOT_LEADER` in place of
    /// forwarding.
    pub fn redirect(&mut self) {
        let hello =
            HelloRequest { min_version: 1, max_version: 1, name: "", cluster: "", redirect: true };
        for node in self.running() {
            let greeted = self.ask(node, Request::Hello(hello));
            assert!(matches!(greeted, Response::Hello(_)), "{greeted:?}");
        }
    }
}
