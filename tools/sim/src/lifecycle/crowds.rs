//! The tasks in which many clients misbehave at one node, which must keep its limits.
//!
//! The operator reads the node's gauges as a monitoring system does. etcd's flags cannot lower the
//! limits, so a crowd that would reach a limit does not meet such a node.

mod reading;

use super::calls::Call;
use super::site::Site;
use super::{Crowd, broken};
use crate::hooks::Verdict;
use crate::wire::{Arrival, FrameConnection};
use crate::world::MAX_CONNECTIONS;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::limits::{MAX_VALUE_BYTES, MIN_REQUEST_MEMORY_BYTES, RequestMemory};
use beachdb_env::Random;
use beachdb_proto::multi_get::KeyList;
use beachdb_proto::{ErrorCode, Opcode, Request, Response};

pub const SILENT: &str = "crowd: silent clients filled all connections";
pub const PIPELINED: &str = "crowd: all pipelined requests were answered";
pub const DRAINED: &str = "crowd: all writers learned their outcomes in a drain";
pub const DEAF: &str = "crowd: unread replies filled their memory";
pub const STALLING: &str = "crowd: incomplete requests filled their memory";
pub const MARKS: [&str; 6] = [SILENT, PIPELINED, DRAINED, DEAF, STALLING, reading::SERVED];

const LARGE_KEY: &[u8] = b"large";
const LARGE_BYTES: usize = 32 << 10;
/// The connections above the limit that may stay open until they have received their refusal.
const MAX_REFUSED: usize = 64;
const DEADLINE_MS: u32 = 2_000;
/// A request with a higher id was numbered by the judge.
const LAST_OWN_ID: u64 = 1_000;

pub fn meet(site: &mut Site, crowd: Crowd) -> Verdict {
    let slot = site.any_member();
    match crowd {
        Crowd::Writing => write_during_drain(site, slot),
        _ if site.machine(slot).flags.is_etcd => pipeline(site, slot),
        Crowd::Silent => stay_silent(site, slot),
        Crowd::Pipelining => pipeline(site, slot),
        Crowd::Deaf => ignore_replies(site, slot),
        Crowd::Stalling => stall_requests(site, slot),
        Crowd::Reading => reading::meet(site, slot),
    }
}

fn connect(site: &Site, slot: usize, count: usize) -> Vec<FrameConnection> {
    let to = site.machine(slot).flags.client_socket();
    (0..count).map(|_| FrameConnection::new(site.world.port.dialer.dial(to))).collect()
}

/// Lets the crowd send for a while. It reads nothing.
fn send_for(site: &mut Site, crowd: &mut [FrameConnection], ms: u64) -> Verdict {
    for _ in 0..ms / 10 {
        crowd.iter_mut().for_each(|connection| connection.channel.poll_without_reading());
        site.pause(10)?;
    }
    Ok(())
}

/// Checks a gauge against its limit. Returns whether it has reached the share at which work waits.
fn check_gauge(site: &mut Site, slot: usize, name: &str, limit: usize) -> Verdict<bool> {
    let value = site.gauge(slot, name)?.unwrap_or(0);
    if value > limit {
        broken("limits-hold", format!("n{} has {name} {value}, above {limit}", slot + 1))?;
    }
    Ok(value >= limit / 16 * 7)
}

/// Writes the value that the crowd reads, and waits until the node has it.
fn put_large_value(site: &mut Site, slot: usize, key: &[u8]) -> Verdict {
    site.repeat("cluster-serves", |site| {
        let mut value = site.random.next_u64().to_be_bytes().to_vec();
        value.resize(LARGE_BYTES, 0);
        let mut batch = WriteBatch::new();
        batch.put(key, &value).expect("within the limits");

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

/// How the wait for the replies on a connection has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Answered,
    /// The goodbye of a draining server has ended the other requests.
    Dismissed,
    Broken,
}

/// Reads the replies of the process with this `life`, and shows those to known calls to the judge.
fn await_replies(
    site: &mut Site,
    slot: usize,
    life: u64,
    connection: &mut FrameConnection,
) -> Verdict<Outcome> {
    site.repeat("requests-are-answered", |site| {
        while !connection.unanswered().is_empty() {
            match connection.poll()? {
                Some(Arrival::Reply(id, response)) if id > LAST_OWN_ID => {
                    site.rules().received(id, &response)?;
                }
                Some(Arrival::Reply(..)) => {}
                Some(Arrival::Refusal(error)) if error.code == ErrorCode::ShuttingDown => {
                    connection
                        .unanswered()
                        .iter()
                        .try_for_each(|id| site.rules().dismissed(*id))?;
                    return Ok(Some(Outcome::Dismissed));
                }
                None if site.machine(slot).life == life => return Ok(None),
                Some(Arrival::Refusal(_) | Arrival::End) | None => {
                    return Ok(Some(Outcome::Broken));
                }
            }
        }
        Ok(Some(Outcome::Answered))
    })
}

/// Opens connections, and keeps those on which the server has answered.
fn connect_and_ping(site: &mut Site, slot: usize, count: usize) -> Verdict<Vec<FrameConnection>> {
    let (life, mut served) = (site.machine(slot).life, Vec::new());
    for mut connection in connect(site, slot, count) {
        connection.queue(1, &Request::Ping, DEADLINE_MS);
        if await_replies(site, slot, life, &mut connection)? == Outcome::Answered {
            served.push(connection);
        }
    }
    Ok(served)
}

/// First the requests exceed a small read. Then the replies exceed the buffers of a socket.
fn pipeline(site: &mut Site, slot: usize) -> Verdict {
    put_large_value(site, slot, LARGE_KEY)?;
    let life = site.machine(slot).life;
    let mut crowd = connect_and_ping(site, slot, 6)?;

    let mut is_complete = !crowd.is_empty();
    for (key, count) in [(&[b'k'; 500][..], 12), (LARGE_KEY, 20)] {
        // The requests pile up, so that the node finds several full sockets in one turn.
        site.world.suspend(slot, site.world.now().plus(20_000_000));
        for connection in &mut crowd {
            for id in 1..=count {
                connection.queue(
                    id,
                    &Request::StaleGet { key, snapshot: SequenceNumber::ZERO },
                    DEADLINE_MS,
                );
            }
        }
        send_for(site, &mut crowd, 100)?;
        for connection in &mut crowd {
            is_complete &= await_replies(site, slot, life, connection)? == Outcome::Answered;
        }
        crowd.truncate(2);
    }
    site.marks.add(PIPELINED, is_complete.into());
    Ok(())
}

/// Without faults, each writer must learn the outcome of each write.
fn write_during_drain(site: &mut Site, slot: usize) -> Verdict {
    let (life, is_calm) = (site.machine(slot).life, site.world.is_calm());
    let mut crowd = connect_and_ping(site, slot, 3)?;
    for connection in &mut crowd {
        for _ in 0..8 {
            let call = Call::PlainPut { key: b"a", value: site.random.next_u64() };
            let id = site.rules().sent(call, site.world.fastest_clock());
            call.queue(connection, id, DEADLINE_MS);
        }
        connection.channel.poll_without_reading();
    }
    site.pause_up_to(3)?;
    let is_undisturbed = is_calm && site.machine(slot).life == life;
    site.world.terminate(slot);

    let mut is_complete = !crowd.is_empty();
    for connection in &mut crowd {
        is_complete &= await_replies(site, slot, life, connection)? != Outcome::Broken;
    }
    site.wait("node-stops", |site| site.machine(slot).life != life)?;
    if is_undisturbed && !is_complete {
        return broken(
            "goodbyes-are-true",
            format!("n{} closed a connection without a goodbye", slot + 1),
        );
    }
    site.marks.add(DRAINED, is_complete.into());
    Ok(())
}

/// Requests a reply of [`MAX_VALUE_BYTES`].
fn queue_large_read(connection: &mut FrameConnection, deadline_ms: u32) {
    let keys = KeyList::of([LARGE_KEY; MAX_VALUE_BYTES / LARGE_BYTES]).expect("the key is valid");
    let request = Request::StaleMultiGet(keys.as_request(SequenceNumber::ZERO));
    connection.queue(1, &request, deadline_ms);
}

fn check_unsent(site: &mut Site, slot: usize) -> Verdict<bool> {
    let limit = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES).output_bytes;
    check_gauge(site, slot, "beachd_output_unsent_bytes", limit)
}

/// Waits until the node serves a read that needs memory.
fn await_large_read(site: &mut Site, slot: usize) -> Verdict {
    let request = Request::StaleGet { key: LARGE_KEY, snapshot: SequenceNumber::ZERO };
    site.repeat_every(200, "large-reads-return", |site| {
        Ok(matches!(site.ask(slot, &request)?, Some(Response::Stale { .. })).then_some(()))
    })
}

fn ignore_replies(site: &mut Site, slot: usize) -> Verdict {
    put_large_value(site, slot, LARGE_KEY)?;
    let limit = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES).output_bytes;
    let mut crowd = connect(site, slot, limit / MAX_VALUE_BYTES + 3);
    crowd.iter_mut().for_each(|connection| queue_large_read(connection, DEADLINE_MS));
    send_for(site, &mut crowd, 200)?;
    if check_unsent(site, slot)? {
        site.marks.add(DEAF, 1);
    }

    // The crowd is still connected, but must not keep the memory from others.
    await_large_read(site, slot)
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
        let mut connection = FrameConnection::new(site.world.port.dialer.dial_wide(to));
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
