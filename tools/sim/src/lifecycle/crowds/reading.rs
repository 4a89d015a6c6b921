//! A crowd that requests more than the memory for replies holds, but reads what it gets.
//!
//! Each client must get its whole reply or a refusal. Without faults, none loses its connection.

use super::{
    LARGE_BYTES, LARGE_KEY, await_large_read, check_unsent, put_large_value, queue_large_read,
};
use crate::hooks::Verdict;
use crate::lifecycle::broken;
use crate::lifecycle::site::Site;
use crate::wire::{Arrival, FrameConnection, GrpcConnection, GrpcFailure};
use beachdb_etcd::messages::{RangeRequest, RequestOp, TxnRequest, TxnResponse};
use beachdb_proto::{Request, Response};
use bytes::Bytes;
use prost::Message;

pub const SERVED: &str = "crowd: readers filled the memory for replies, and all were served";

const SECOND_KEY: &[u8] = b"large2";
/// The ranges of a transaction. Together they exceed one reply of the node.
const RANGES: usize = 70;
const DEADLINE_MS: u32 = 5_000;
/// The crowd reads nothing for this long, which includes a sweep of the server.
const PAUSE_MS: u64 = 1_200;

enum Reader {
    Native(Box<FrameConnection>),
    Etcd(Box<GrpcConnection>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Served,
    Refused,
    Disconnected,
}

impl Reader {
    /// Sends a small request, which shows whether the server has accepted the connection.
    fn greet(&mut self) {
        match self {
            Self::Native(connection) => connection.queue(1, &Request::Ping, DEADLINE_MS),
            Self::Etcd(connection) => connection.begin("KV/Txn", &ranges(0), DEADLINE_MS),
        }
    }

    fn ask(&mut self) {
        match self {
            Self::Native(connection) => queue_large_read(connection, DEADLINE_MS),
            Self::Etcd(connection) => connection.begin("KV/Txn", &ranges(RANGES), DEADLINE_MS),
        }
    }

    fn poll(&mut self) -> Verdict<Option<Outcome>> {
        Ok(Some(match self {
            Self::Native(connection) => match connection.poll()? {
                None => return Ok(None),
                Some(Arrival::Reply(_, Response::Error(_))) => Outcome::Refused,
                Some(Arrival::Reply(..)) => Outcome::Served,
                Some(Arrival::Refusal(_) | Arrival::End) => Outcome::Disconnected,
            },
            Self::Etcd(connection) => match connection.poll() {
                None if !connection.is_closed() => return Ok(None),
                Some(Ok(message)) => check_ranges(message).map(|()| Outcome::Served)?,
                Some(Err(GrpcFailure::Status(_))) => Outcome::Refused,
                Some(Err(GrpcFailure::Broken(error))) if error.is_reset() => Outcome::Refused,
                Some(Err(GrpcFailure::Broken(_))) | None => Outcome::Disconnected,
            },
        }))
    }
}

fn ranges(count: usize) -> TxnRequest {
    let range =
        RangeRequest { key: LARGE_KEY.into(), range_end: "large3".into(), ..Default::default() };
    let op = RequestOp { request_range: Some(range), ..RequestOp::default() };
    TxnRequest { success: vec![op; count], ..TxnRequest::default() }
}

fn check_ranges(message: Bytes) -> Verdict {
    let is_whole = TxnResponse::decode(message).is_ok_and(|response| {
        response.responses.iter().all(|op| {
            let kvs = op.response_range.iter().flat_map(|range| &range.kvs);
            let expected = [LARGE_KEY, SECOND_KEY].map(|key| (key, LARGE_BYTES));
            kvs.map(|kv| (&kv.key[..], kv.value.len())).eq(expected)
        })
    });
    if is_whole { Ok(()) } else { broken("replies-arrive-intact", "a range lacks entries".into()) }
}

/// Polls each reader that has no outcome yet.
fn poll_all(crowd: &mut [(Reader, Option<Outcome>)]) -> Verdict {
    for (reader, outcome) in crowd.iter_mut().filter(|(_, outcome)| outcome.is_none()) {
        *outcome = reader.poll()?;
    }
    Ok(())
}

pub fn meet(site: &mut Site, slot: usize) -> Verdict {
    put_large_value(site, slot, LARGE_KEY)?;
    put_large_value(site, slot, SECOND_KEY)?;
    let (life, is_calm) = (site.machine(slot).life, site.world.is_calm());
    let await_all = |site: &mut Site, crowd: &mut [(Reader, Option<Outcome>)]| {
        site.repeat("requests-are-answered", |site| {
            poll_all(crowd)?;
            let is_over = crowd.iter().all(|(_, outcome)| outcome.is_some());
            Ok((is_over || site.machine(slot).life != life).then_some(()))
        })
    };

    let mut crowd = Vec::new();
    for number in 0..6 {
        let channel = site.world.port.dialer.dial_wide(site.machine(slot).flags.client_socket());
        let mut reader = match number {
            0..4 => Reader::Native(FrameConnection::new(channel).into()),
            _ => Reader::Etcd(GrpcConnection::new(channel).into()),
        };
        reader.greet();
        crowd.push((reader, None));
    }
    await_all(site, &mut crowd)?;
    crowd.retain_mut(|(_, outcome)| outcome.take() == Some(Outcome::Served));

    crowd.iter_mut().for_each(|(reader, _)| reader.ask());
    poll_all(&mut crowd)?;
    site.pause(PAUSE_MS)?;
    poll_all(&mut crowd)?;
    let was_full = check_unsent(site, slot)?;
    await_all(site, &mut crowd)?;

    let count = |meant| crowd.iter().filter(|(_, outcome)| *outcome == Some(meant)).count();
    if is_calm && site.machine(slot).life == life && count(Outcome::Disconnected) > 0 {
        broken("readers-stay-connected", format!("n{} has closed a connection", slot + 1))?;
    }
    site.marks.add(SERVED, (was_full && count(Outcome::Served) == crowd.len()).into());
    await_large_read(site, slot)
}
