//! How many puts a second pass through the node alone, without sockets, and what waiting watches
//! cost them. These are measurements, so they only run when asked: `cargo test --release -p
//! beachdb-node --lib perf -- --ignored --nocapture --test-threads 1`.

use super::*;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{Nanos, NodeId, SequenceNumber};
use beachdb_env::Completion;
use beachdb_env::os;
use beachdb_proto::ErrorCode;
use beachdb_proto::Opcode;
use beachdb_proto::Request;
use beachdb_proto::Response;
use beachdb_proto::{Command, Refusal, Reply};
use std::time::Duration;

const CONNECTIONS: u64 = 64;
const PIPELINE: u64 = 16;
const SECONDS: u64 = 3;

/// This thread's processor time, which the machine's other work does not change.
fn cpu_ns() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    stat.split(' ').next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "a measurement"]
fn puts_per_second_64_by_16() {
    println!("{:.0} ns of the loop's processor time a put", put_ns(0, 0));
}

/// No put concerns any of them.
#[test]
#[ignore = "a measurement"]
fn waiting_watches_cost_a_put_less_than_5_us() {
    // The first watch begins the history, which has its own price.
    let without = put_ns(0, 0);
    let one = put_ns(1, 0);
    let keys = put_ns(10_000, 0);
    let ranges = put_ns(0, 10_000);
    println!(
        "ns of the loop's processor time a put: {without:.0} without watches, {one:.0} with one"
    );
    println!("with 10,000 of keys {keys:.0}, with 10,000 of ranges {ranges:.0}");
    assert!(keys.max(ranges) - without < 5_000.0);
}

fn watch(node: &mut Node, now: Nanos, (n, is_range): (u64, bool), out: &mut Vec<Action>) {
    let start = format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) + "/";
    let end = format!("{start}{}", if is_range { "z" } else { "\0" });
    let request = Request::Watch {
        from: SequenceNumber::ZERO,
        wait_ms: 60_000,
        max_bytes: 0,
        start: start.as_bytes(),
        end: end.as_bytes(),
    };
    let origin = Origin { conn: 1_000 + n, request_id: 1 };
    let deadline = now.plus(10_000_000_000);
    node.submit(
        now,
        origin.conn,
        Command::of_request(origin.request_id, request, now, deadline, 80),
        out,
    );
}

/// Nanoseconds of the loop's processor time that a put takes while so many watches wait for keys
/// and for ranges.
fn put_ns(keys: u64, ranges: u64) -> f64 {
    let watches = keys + ranges;
    let dir = tempfile::tempdir_in(".").unwrap();
    let env = os::env();
    let config = NodeConfig::new(dir.path().join("data"), "beach", NodeId(1), 7);
    let mut node = Node::open(config, env.clone()).unwrap();
    let mut out = Vec::new();
    let mut done: Vec<Completion> = Vec::new();
    let mut free: Vec<Origin> = (0..CONNECTIONS)
        .flat_map(|conn| (0..PIPELINE).map(move |request_id| Origin { conn, request_id }))
        .collect();
    let mut start = None;
    let mut answered = 0_u64;
    let mut n = 0_u64;
    let mut batch = WriteBatch::new();
    let mut asked = 0;
    let mut waiting_cpu_ns = 0;
    let mut cpu_start = 0;
    while start.is_none_or(|start| env.clock.now().since(start) < SECONDS * 1_000_000_000) {
        let turn = env.clock.now();
        env.jobs.poll(&mut done);
        for completion in done.drain(..) {
            node.handle(env.clock.now(), Event::JobDone(completion), &mut out);
        }
        if node.is_ready() && asked < watches {
            (0..watches).for_each(|n| watch(&mut node, turn, (n, n >= keys), &mut out));
            asked = watches;
        }
        if start.is_none() && node.is_ready() && node.stats(turn).reads.watches == watches {
            start = Some(turn);
            cpu_start = cpu_ns();
        }
        if start.is_some() {
            for origin in free.drain(..) {
                n += 1;
                batch.clear();
                let key = format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
                batch.put(key.as_bytes(), &[b'v'; 100]).unwrap();
                let batch = BatchRef::parse(batch.as_bytes()).unwrap();
                let now = env.clock.now();
                let request = Request::Write { opcode: Opcode::Put, batch };
                let deadline = now.plus(10_000_000_000);
                let command = Command::of_request(origin.request_id, request, now, deadline, 200);
                node.submit(now, origin.conn, command, &mut out);
            }
        }
        if node.next_wakeup().is_some_and(|at| at <= turn) {
            node.handle(env.clock.now(), Event::Tick, &mut out);
        }
        node.handle(env.clock.now(), Event::EndOfTurn, &mut out);
        for effect in out.drain(..) {
            match effect {
                Action::Reply { origin, reply: Reply::Done(Response::Written { .. }), .. } => {
                    answered += 1;
                    free.push(origin);
                }
                Action::Reply {
                    origin, reply: Reply::Refused(Refusal { error: e, .. }), ..
                } => {
                    assert_eq!(e.code, ErrorCode::Busy, "{e}");
                    free.push(origin);
                }
                other => panic!("{other:?}"),
            }
        }
        if free.is_empty() || start.is_none() {
            let before = cpu_ns();
            env.jobs.wait(Duration::from_millis(10));
            waiting_cpu_ns += if start.is_some() { cpu_ns() - before } else { 0 };
        }
    }
    assert_eq!(node.stats(env.clock.now()).reads.watches, watches, "all of them still wait");
    let seconds = env.clock.now().since(start.expect("it was ready")) as f64 / 1e9;
    println!("{:.0} put/s", answered as f64 / seconds);
    (cpu_ns() - cpu_start - waiting_cpu_ns) as f64 / answered as f64
}
