//! The tasks in which many clients misbehave at one node, which must keep its limits.
//!
//! The operator reads the node's gauges as a monitoring system does. etcd's flags cannot lower the
//! limits, so only a pipelining crowd meets such a node.

use super::site::Site;
use super::wire::{Arrival, FrameConnection};
use super::world::MAX_CONNECTIONS;
use super::{Crowd, broken};
use crate::hooks::Verdict;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::limits::{MAX_VALUE_BYTES, MIN_REQUEST_MEMORY_BYTES, RequestMemory};
use beachdb_env::Random;
use beachdb_proto::multi_get::KeyList;
use beachdb_proto::{Opcode, Request, Response};

pub const SILENT: &str = "crowd: silent clients filled all connections";
pub const PIPELINED: &str = "crowd: all pipelined requests were answered";
pub const DEAF: &str = "crowd: unread replies filled their memory";
pub const STALLING: &str = "crowd: incomplete requests filled their memory";
pub const MARKS: [&str; 4] = [SILENT, PIPELINED, DEAF, STALLING];

const LARGE_KEY: &[u8] = b"large";
const LARGE_BYTES: usize = 32 << 10;
/// The connections above the limit that may stay open until they have received their refusal.
const MAX_REFUSED: usize = 64;
const DEADLINE_MS: u32 = 2_000;

pub fn meet(site: &mut Site, crowd: Crowd) -> Verdict {
    let slot = site.any_member();
    match crowd {
        _ if site.machine(slot).flags.is_etcd => pipeline(site, slot),
        Crowd::Silent => stay_silent(site, slot),
        Crowd::Pipelining => pipeline(site, slot),
        Crowd::Deaf => ignore_replies(site, slot),
        Crowd::Stalling => stall_requests(site, slot),
    }
}

fn connect(site: &Site, slot: usize, count: usize) -> Vec<FrameConnection> {
    let to = site.machine(slot).flags.client_socket();
    (0..count).map(|_| FrameConnection::new(site.world.dialer.dial(to))).collect()
}

/// Lets the crowd send for a while. It reads nothing.
fn send_for(site: &mut Site, crowd: &mut [FrameConnection], ms: u64) -> Verdict {
    for _ in 0..ms / 10 {
        crowd.iter_mut().for_each(|connection| connection.channel.poll_without_reading());
        site.pause(10)?;
    }
    Ok(())
}

/// Checks a gauge against its limit. Returns whether it has reached half of the limit.
fn check_gauge(site: &mut Site, slot: usize, name: &str, limit: usize) -> Verdict<bool> {
    let value = site.gauge(slot, name)?.unwrap_or(0);
    if value > limit {
        broken("limits-hold", format!("n{} has {name} {value}, above {limit}", slot + 1))?;
    }
    Ok(value >= limit / 2)
}

/// Writes the value that the crowd reads, and waits until the node has it.
fn put_large_value(site: &mut Site, slot: usize) -> Verdict {
    site.repeat("cluster-serves", |site| {
        let mut value = site.random.next_u64().to_be_bytes().to_vec();
        value.resize(LARGE_BYTES, 0);
        let mut batch = WriteBatch::new();
        batch.put(LARGE_KEY, &value).expect("within the limits");

        let batch = BatchRef::of_valid(batch.as_bytes());
        let reply = site.ask(slot, &Request::Write { opcode: Opcode::Write, batch })?;
        site.pause_up_to(200)?;
        Ok(matches!(reply, Some(Response::Written { .. })).then_some(()))
    })
}

fn stay_silent(site: &mut Site, slot: usize) -> Verdict {
    let _crowd = connect(site, slot, 2 * (MAX_CONNECTIONS + MAX_REFUSED));
    site.pause(100)?;
    if check_gauge(site, slot, "beachd_connections", MAX_CONNECTIONS + MAX_REFUSED)? {
        site.marks.add(SILENT, 1);
    }

    // The lasting clients free a few places when they move, and a second crowd takes them.
    let mut latecomers = Vec::new();
    for _ in 0..10 {
        latecomers.extend(connect(site, slot, 2));
        site.pause(300)?;
    }
    site.repeat_every(1_000, "silent-clients-lock-nobody-out", |site| {
        let mut consoles = Vec::new();
        for _ in 0..MAX_CONNECTIONS / 4 {
            let mut console = site.connect(slot);
            if site.exchange(&mut console, &Request::Ping)? != Some(Response::Pong) {
                return Ok(None);
            }
            consoles.push(console);
        }
        Ok(Some(()))
    })
}

/// The requests exceed a small read, and the replies exceed the buffers of a socket.
fn pipeline(site: &mut Site, slot: usize) -> Verdict {
    put_large_value(site, slot)?;
    let life = site.machine(slot).life;
    let mut crowd = connect(site, slot, 3);
    for connection in &mut crowd {
        connection.queue(1, &Request::Ping, DEADLINE_MS);
    }
    send_for(site, &mut crowd, 50)?;

    for connection in &mut crowd {
        for id in 2..200 {
            let key = if id % 10 == 0 { LARGE_KEY } else { b"small" };
            connection.queue(
                id,
                &Request::StaleGet { key, snapshot: SequenceNumber::ZERO },
                DEADLINE_MS,
            );
        }
    }
    send_for(site, &mut crowd, 200)?;

    let mut is_complete = true;
    for mut connection in crowd {
        is_complete &= site.repeat("requests-are-answered", |site| {
            while connection.unanswered() > 0 && site.machine(slot).life == life {
                match connection.poll()? {
                    Some(Arrival::Reply(..)) => {}
                    Some(Arrival::Refusal(_) | Arrival::End) => break,
                    None => return Ok(None),
                }
            }
            Ok(Some(connection.unanswered() == 0))
        })?;
    }
    site.marks.add(PIPELINED, is_complete.into());
    Ok(())
}

fn ignore_replies(site: &mut Site, slot: usize) -> Verdict {
    put_large_value(site, slot)?;
    let limit = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES).output_bytes;
    let keys = KeyList::of([LARGE_KEY; MAX_VALUE_BYTES / LARGE_BYTES]).expect("the key is valid");

    let mut crowd = connect(site, slot, limit / MAX_VALUE_BYTES + 3);
    for connection in &mut crowd {
        connection.queue(
            1,
            &Request::StaleMultiGet(keys.as_request(SequenceNumber::ZERO)),
            DEADLINE_MS,
        );
    }
    send_for(site, &mut crowd, 200)?;
    if check_gauge(site, slot, "beachd_output_unsent_bytes", limit)? {
        site.marks.add(DEAF, 1);
    }
    Ok(())
}

fn stall_requests(site: &mut Site, slot: usize) -> Verdict {
    let limit = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES).input_bytes;
    let mut batch = WriteBatch::new();
    batch.put(LARGE_KEY, &vec![0; MAX_VALUE_BYTES]).expect("within the limits");
    let request =
        Request::Write { opcode: Opcode::Write, batch: BatchRef::of_valid(batch.as_bytes()) };

    let to = site.machine(slot).flags.client_socket();
    let mut crowd = Vec::new();
    for _ in 0..=limit / MAX_VALUE_BYTES + 1 {
        let mut connection = FrameConnection::new(site.world.dialer.dial_wide(to));
        connection.queue(1, &request, DEADLINE_MS);
        connection.channel.output.truncate(MAX_VALUE_BYTES / 8 * 7);
        crowd.push(connection);
    }
    send_for(site, &mut crowd, 2_000)?;
    if check_gauge(site, slot, "beachd_input_held_bytes", limit)? {
        site.marks.add(STALLING, 1);
    }
    Ok(())
}
