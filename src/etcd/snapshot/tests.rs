//! A download whose client stops reading, with a node whose clock and memory the test sets.

use crate::NodeMemory;
use crate::deflection::Retry;
use crate::method::Method;
use crate::route::Opening;
use crate::testing::FakeNode;
use crate::{CallId, Calls, Code, Codec, NodeView, Output, Status};
use beachdb_base::change::Changes;
use beachdb_base::txn::{Entry, OpResult, TxnResult};
use beachdb_base::{LeaseId, Nanos, SequenceNumber};
use beachdb_proto::documents::MembersStatus;
use beachdb_proto::{Command, LeaseReply, Operation, Response, Subject, WatchCommand};
use beachdb_proto::{Description, Reply, UserList};

const MEMORY_BYTES: usize = 64 << 20;
const VALUE_BYTES: usize = 1 << 20;

/// A node with one large key.
#[derive(Default)]
struct Node {
    replies: Vec<(u64, Reply)>,
    reads: usize,
}

impl Node {
    fn answer(&mut self, command: Command<'_>) {
        let reply = match command.operation {
            Operation::Describe(Subject::Users) => {
                let list = UserList { required: false, users: Vec::new(), roles: [].into() };
                Reply::Described(Box::new(Description::Users(list)))
            }
            Operation::Describe(Subject::Members) => {
                let list = MembersStatus { committed: true, ..MembersStatus::default() };
                Reply::Described(Box::new(Description::Members(list)))
            }
            Operation::Watch(WatchCommand { from, .. }) => {
                let changes = Changes { changes: Vec::new(), through: from };
                Response::Changes { floor: from, changes }.into()
            }
            Operation::Lease(_) => Response::Leases(LeaseReply::default()).into(),
            _ => {
                self.reads += 1;
                let seq = SequenceNumber(2);
                let entry = Entry {
                    key: "k".into(),
                    value: vec![0; VALUE_BYTES].into(),
                    version: 1,
                    created: seq,
                    modified: seq,
                    lease: LeaseId::ZERO,
                };
                let ops = vec![OpResult::Read { entries: vec![entry], more: false, count: None }];
                Response::Txn(TxnResult { seq, succeeded: true, ops }).into()
            }
        };
        self.replies.push((command.id, reply));
    }
}

struct StalledDownload {
    calls: Calls,
    id: CallId,
}

impl StalledDownload {
    fn new() -> Self {
        let opening = Opening {
            method: Method::Snapshot,
            codec: Codec::Grpc,
            timeout_ns: 1_000_000_000,
            limit_ns: None,
            token: None,
            needs_leader: false,
            retry: Retry::Unknown,
        };
        let mut calls = Calls::default();
        let id = calls.open(Nanos::ZERO, opening);
        calls.receive(id, &[0; 5], true);

        let mut download = Self { calls, id };
        download.tick(0, 0);
        assert!(matches!(download.output(), Some(Output::Message(_))));
        download
    }

    /// Runs the call while other connections hold `others` bytes. Returns the number of its reads,
    /// each of which renews its pin.
    fn tick(&mut self, second: u64, others: usize) -> usize {
        let mut node = Node::default();
        self.calls.tick();
        while self.calls.is_runnable() {
            let view = NodeView {
                max_held_bytes: MEMORY_BYTES / 2,
                max_txn_ops: 1,
                ..NodeView::default()
            };
            let mut port = FakeNode::new(view, |command| node.answer(command));
            port.memory = Some(NodeMemory { limit: MEMORY_BYTES, others, unsent: 0 });
            self.calls.poll(Nanos::from_millis(second * 1_000), &mut port);
            node.replies.drain(..).for_each(|(id, reply)| self.calls.deliver(id, reply));
        }
        node.reads
    }

    fn output(&mut self) -> Option<Output> {
        self.calls.take_output_of(self.id)
    }
}

#[test]
fn stalled_download_ends_if_another_one_would_lack_memory() {
    let mut download = StalledDownload::new();
    assert_eq!((download.tick(14, MEMORY_BYTES / 2), download.output()), (1, None));
    assert!(download.calls.held_bytes() > VALUE_BYTES);

    download.tick(15, MEMORY_BYTES / 2);
    let busy = Status { code: Code::Unavailable, ..Status::TOO_MANY_REQUESTS };
    assert_eq!(download.output(), Some(Output::End(busy)));
    assert!(download.calls.held_bytes() < crate::memory::FEW_BYTES);
    assert_eq!(download.tick(16, 0), 0);
}

/// Guarantee: R5
#[test]
fn stalled_download_keeps_its_pin_for_one_hour() {
    let mut download = StalledDownload::new();
    assert_eq!((download.tick(3_599, 0), download.output()), (1, None));
    download.tick(3_600, 0);
    assert_eq!(download.tick(3_601, 0), 0);
}

#[test]
fn closed_download_releases_its_pin_and_memory() {
    let mut download = StalledDownload::new();
    download.calls.close(download.id);
    assert_eq!(download.tick(1, 0), 0);
    assert!(download.calls.held_bytes() < crate::memory::FEW_BYTES);
}
