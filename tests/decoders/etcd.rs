//! The decoders of etcd's API: HTTP/1.1, HTTP/2, gRPC, protobuf, and JSON, through a connection of
//! the server.

use beachdb_base::access::AccessEntry;
use beachdb_base::change::Changes;
use beachdb_base::txn::TxnResult;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_etcd::NodeView;
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::{
    Command, Effect, ErrorCode, ErrorReply, Opcode, Operation, Request, Response, WatchCommand,
};
use beachdb_server::connection::Connection;
use beachdb_server::testing::{FakeHost, Recorder};
use std::collections::VecDeque;
use std::ops::Range;

const NOW: Nanos = Nanos(1_000);
/// The calls that have a message with fields, in gRPC and in JSON.
const CALLS: [(&str, &str); 27] = [
    ("etcdserverpb.KV/Range", "kv/range"),
    ("etcdserverpb.KV/Put", "kv/put"),
    ("etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("etcdserverpb.KV/Txn", "kv/txn"),
    ("etcdserverpb.KV/Compact", "kv/compaction"),
    ("etcdserverpb.Watch/Watch", "watch"),
    ("etcdserverpb.Lease/LeaseGrant", "lease/grant"),
    ("etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive"),
    ("etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive"),
    ("etcdserverpb.Maintenance/HashKV", "maintenance/hashkv"),
    ("etcdserverpb.Maintenance/MoveLeader", "maintenance/transfer-leadership"),
    ("etcdserverpb.Auth/Authenticate", "auth/authenticate"),
    ("etcdserverpb.Auth/UserAdd", "auth/user/add"),
    ("etcdserverpb.Auth/UserGrantRole", "auth/user/grant"),
    ("etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant"),
    ("etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke"),
    ("etcdserverpb.Maintenance/Alarm", "maintenance/alarm"),
    ("etcdserverpb.Lease/LeaseRevoke", "lease/revoke"),
    ("etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke"),
    ("etcdserverpb.Auth/UserChangePassword", "auth/user/changepw"),
    ("etcdserverpb.Auth/RoleAdd", "auth/role/add"),
    ("etcdserverpb.Auth/RoleDelete", "auth/role/delete"),
    ("v3lockpb.Lock/Lock", "lock/lock"),
    ("v3lockpb.Lock/Unlock", "lock/unlock"),
    ("v3electionpb.Election/Campaign", "election/campaign"),
    ("v3electionpb.Election/Proclaim", "election/proclaim"),
    ("v3electionpb.Election/Observe", "election/observe"),
];

/// The requests without a reply.
#[derive(Default)]
struct Node(VecDeque<(Opcode, u64)>);

impl Recorder for Node {
    fn request(&mut self, id: u64, request: Request<'_>, _: Range<Nanos>, _: usize) {
        self.0.push_back((request.opcode(), id));
    }

    /// The node trusts its commands to be valid, as if they had come in a frame.
    fn command(&mut self, command: Command<'_>) {
        self.0.push_back((command.operation.opcode(), command.id));
        match command.operation {
            Operation::Txn(it) => it.txn.check(it.is_large, usize::MAX).expect("it is checked"),
            // The node decodes the entry again before it proposes it.
            Operation::Change(change) => drop(change.map(|it| AccessEntry::decode(&it.encode()))),
            Operation::Watch(WatchCommand { from, wait_ms, max_bytes, start, end, .. }) => {
                assert_fits_a_frame(Request::Watch { from, wait_ms, max_bytes, start, end });
            }
            Operation::Auth(auth) => assert_fits_a_frame(Request::Auth(auth)),
            Operation::Lease(lease) => assert_fits_a_frame(Request::Lease(lease)),
            Operation::Admin(admin) => assert_fits_a_frame(Request::Admin(admin)),
            _ => {}
        }
    }
}

fn assert_fits_a_frame(request: Request<'_>) {
    let mut bytes = Vec::new();
    request.encode(&mut bytes, 1, 0).expect("it fits in a frame");
    let Ok(Decoded::Frame { header, body, .. }) = frame::decode(&bytes, CrcPolicy::Required) else {
        panic!("{request:?}")
    };
    assert_eq!(Request::decode_frame(&header, body), Ok(request));
}

fn h2_frame(kind: u8, flags: u8, stream: u8, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], body].concat()
}

/// The bytes of a client that sends `message` to one of `CALLS`.
fn conversation(call: usize, is_grpc: bool, message: &[u8]) -> Vec<u8> {
    let (grpc, json) = CALLS[call % CALLS.len()];
    if !is_grpc {
        return [
            format!("POST /v3/{json} HTTP/1.1\r\nContent-Length: {}\r\n\r\n", message.len())
                .as_bytes(),
            message,
        ]
        .concat();
    }
    let path = format!("/{grpc}");
    let head = [
        b"\x83\x86\x04",
        &[path.len() as u8][..],
        path.as_bytes(),
        b"\x41\x01#\x5f\x10application/grpc",
    ]
    .concat();
    let body = [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat();
    [
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..],
        &h2_frame(4, 0, 0, b""),
        &h2_frame(1, 4, 1, &head),
        &h2_frame(0, 1, 1, &body),
    ]
    .concat()
}

/// The first byte chooses the form of the rest: the bytes of a connection, a protobuf message, or
/// JSON. The second one chooses the call, and the size of the pieces in which the bytes arrive.
pub fn calls(data: &[u8]) {
    let [form, call, rest @ ..] = data else { return };
    let rest = &rest[..rest.len().min(8 << 10)];
    let stream = match form % 3 {
        0 => rest.to_vec(),
        form => conversation(usize::from(*call), form == 1, rest),
    };
    let view = NodeView {
        requires_login: true,
        has_leader: true,
        floor: Some(SequenceNumber(2)),
        max_txn_ops: 128,
        max_held_bytes: 16 << 20,
        last_seq: SequenceNumber(9),
        ..NodeView::default()
    };
    let mut node = FakeHost::<Node> { view, ..FakeHost::default() };
    let mut connection = Connection::new(NOW, true);
    let (mut pieces, mut replies) = (stream.chunks(1 + usize::from(*call)), 0_usize);
    for steps in 0.. {
        assert!(steps < 100_000, "it never rests: {connection:?}");
        if connection.can_resume() {
            connection.advance(NOW, &mut node);
        } else if let Some(piece) = connection.wants_bytes().then(|| pieces.next()).flatten() {
            connection.feed(NOW, piece, &mut node);
        } else if let Some((opcode, id)) = node.asked.0.pop_front().filter(|_| replies < 50) {
            replies += 1;
            let seq = SequenceNumber(9);
            let reply = match opcode {
                Opcode::Watch => Response::Changes {
                    floor: seq,
                    changes: Changes { changes: Vec::new(), through: seq },
                },
                Opcode::Txn => Response::Txn(TxnResult { seq, succeeded: true, ops: Vec::new() }),
                _ => Response::Error(ErrorReply::new(ErrorCode::Busy, Effect::None, "no")),
            };
            connection.deliver(NOW, opcode, id, reply.into());
        } else {
            break;
        }
    }
    connection.say_goodbye(NOW);
    connection.output_mut().write_to(&mut Vec::new()).expect("memory takes all");
    assert!(connection.finished() && connection.held_bytes() == 0, "{connection:?}");
}
