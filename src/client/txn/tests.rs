//! Transactions against a scripted server.

use super::super::tests::{client_of, error, replying, serve};
use super::*;
use beachdb_base::txn::{Entry, OpResult};
use beachdb_proto::text::txn::to_text;
use beachdb_proto::{Effect, ErrorCode, response::Registered};
use beachdb_proto::{Request, Response};
use bytes::Bytes;
use std::sync::{Arc, Mutex};

fn result(seq: u64) -> TxnResult {
    let seq = SequenceNumber(seq);
    let value = Bytes::from_static(b"high");
    let entry = Entry {
        key: Bytes::from_static(b"tide"),
        value,
        version: 1,
        created: seq,
        modified: seq,
        lease: Default::default(),
    };
    let ops = vec![OpResult::Read { entries: vec![entry], more: false, count: None }];
    TxnResult { seq, succeeded: false, ops }
}

#[test]
fn builder_sends_what_it_says() {
    let seen = Arc::new(Mutex::new(String::new()));
    let shared = Arc::clone(&seen);
    let endpoint = replying(move |opcode, body| {
        let Request::Txn(batch) = Request::decode(opcode, body).unwrap() else { panic!() };
        *shared.lock().unwrap() = to_text(&batch.txn().unwrap());
        Response::Txn(result(7))
    });
    let mut client = client_of([endpoint]);
    let inner = Txn { then_ops: vec![TxnOp::Delete { key: b"x".to_vec() }], ..Txn::default() };
    let found = client
        .txn()
        .if_value(b"tide", b"high")
        .if_exists(b"surf")
        .if_absent(b"storm")
        .if_seq(b"surf", SequenceNumber(3))
        .put(b"tide", b"low")
        .delete(b"surf")
        .delete_prefix(b"log/")
        .op(TxnOp::Txn(inner))
        .or_else()
        .get(b"tide")
        .scan_prefix(b"surf/")
        .commit();
    assert_eq!(found, Ok(result(7)));
    assert_eq!(
        *seen.lock().unwrap(),
        "if tide = high; if surf exists; if storm absent; if surf seq = 3; then put tide low; del surf; del-each log/*; \
         begin del x; end; else get tide; scan surf/*"
    );
    let twice = client.txn().put(b"k", b"1").delete(b"k").commit().unwrap_err();
    assert!(matches!(twice, ClientError::Invalid(_)), "{twice}");
    let reversed = TxnOp::DeleteEach { start: b"z".to_vec(), end: b"a".to_vec() };
    let reversed = client.txn().put(b"k", b"1").op(reversed).commit().unwrap_err();
    assert!(matches!(reversed, ClientError::Invalid(_)), "{reversed}");
}

#[test]
fn lost_answer_to_a_transaction_that_only_reads_is_asked_for_again() {
    let (endpoint, accepted) = serve(|number, mut peer| {
        while let Some((opcode, id, _)) = peer.request() {
            if number == 0 {
                return;
            }
            peer.reply(opcode, id, &Response::Txn(result(7)));
        }
    });
    assert_eq!(client_of([endpoint]).txn().if_exists(b"k").get(b"k").commit(), Ok(result(7)));
    assert_eq!(accepted.load(std::sync::atomic::Ordering::SeqCst), 2);
}

#[test]
fn lost_answer_is_unknown_but_in_a_session_it_is_asked_for_again() {
    let numbers = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&numbers);
    let (endpoint, accepted) = serve(move |_, mut peer| {
        while let Some((opcode, id, body)) = peer.request() {
            let reply = match Request::decode(opcode, &body).unwrap() {
                Request::Register => Response::Registered(Registered {
                    client_id: 5,
                    applied: SequenceNumber(1),
                    window: 256,
                }),
                Request::Txn(batch) => {
                    let mut numbers = shared.lock().unwrap();
                    numbers.push((batch.client_id(), batch.client_sequence()));
                    // The first try of each transaction is lost, and the leader changes.
                    match numbers.len() {
                        1 | 2 => return,
                        3 => error(ErrorCode::NotLeader, Effect::Unknown),
                        _ => Response::Txn(result(9)),
                    }
                }
                other => panic!("{other:?}"),
            };
            peer.reply(opcode, id, &reply);
        }
    });
    let mut client = client_of([endpoint]);
    let lost = client.txn().put(b"k", b"v").commit().unwrap_err();
    assert!(matches!(lost, ClientError::Unknown { .. }), "{lost}");
    let mut session = client.session().unwrap();
    assert_eq!(session.txn().put(b"k", b"v").commit(), Ok(result(9)));
    assert_eq!(*numbers.lock().unwrap(), [(0, 0), (5, 1), (5, 1), (5, 1)]);
    assert!(accepted.load(std::sync::atomic::Ordering::SeqCst) >= 3);
}
