//! The client library against a cluster of real processes: it finds the leader, also a new one, and
//! a session writes once.

use crate::client_of;
use beachdb::client::Effect;
use beachdb_base::SequenceNumber;
use beachdb_proto::{Request, Response};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use testkit::cluster::Cluster;
use testkit::{wait_for, wait_until};

fn endpoints(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().map(|node| node.listen.to_string()).collect()
}

#[test]
fn a_client_that_knows_one_follower_writes_through_the_leader() {
    let cluster = Cluster::start_patient(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut client = client_of(&[cluster.node(follower).listen.to_string()]);
    client.put(b"k", b"v").expect("it goes to the leader");
    assert_eq!(client.endpoint(), cluster.node(leader).listen.to_string());
    let (found, staleness) = client.get_stale(b"k").expect("the leader answers");
    assert_eq!(&found.expect("it was written").value[..], b"v");
    assert!(staleness.age_ms.is_some_and(|ms| ms < 5_000), "{staleness:?}");
}

#[test]
fn a_client_that_only_reads_stays_with_its_follower() {
    let cluster = Cluster::start_patient(3);
    cluster.put(b"k", b"v");
    let at = cluster.node(cluster.follower()).listen.to_string();
    let mut client = client_of(std::slice::from_ref(&at));
    for _ in 0..20 {
        assert_eq!(&client.get(b"k").expect("a read").expect("it is there").value[..], b"v");
    }
    assert_eq!(client.endpoint(), at);
}

/// Each writer appends its count to its own key, by sessions; every leader in turn is killed under
/// them.
#[test]
#[ignore = "long"]
fn sessions_lose_nothing_and_repeat_nothing_while_leaders_are_killed() {
    let mut cluster = Cluster::start(3);
    let all = endpoints(&cluster);
    let stop = Arc::new(AtomicBool::new(false));
    let written: Vec<Arc<AtomicU64>> = (0..4).map(|_| Arc::default()).collect();
    let writers: Vec<_> = written
        .iter()
        .enumerate()
        .map(|(i, count)| {
            let (all, stop, count) = (all.clone(), Arc::clone(&stop), Arc::clone(count));
            thread::spawn(move || {
                let mut client = client_of(&all);
                let mut session = client.session().expect("a session");
                let (key, mut last) = (format!("writer{i}"), 0);
                while !stop.load(Ordering::Relaxed) {
                    let n = count.load(Ordering::Relaxed) + 1;
                    let put = session.put(key.as_bytes(), n.to_string().as_bytes());
                    let written = put.unwrap_or_else(|e| panic!("write {n} of {key}: {e}"));
                    assert!(written.index.0 > last, "writes of one session, one after the other");
                    last = written.index.0;
                    count.store(n, Ordering::Relaxed);
                }
            })
        })
        .collect();
    let total = || written.iter().map(|count| count.load(Ordering::Relaxed)).sum::<u64>();
    for _ in 0..2 {
        let before = total();
        wait_until("writes", || total() > before + 20);
        let leader = cluster.leader();
        cluster.kill(leader);
        let killed_at = total();
        wait_until("writes under the next leader", || total() > killed_at + 20);
        cluster.spawn(leader);
        cluster.wait_ready(&[leader]);
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.join().expect("no write failed");
    }
    for node in 1..=3 {
        for (i, count) in written.iter().enumerate() {
            let value = cluster.get(node, format!("writer{i}").as_bytes()).expect("it was written");
            let expected = count.load(Ordering::Relaxed).to_string();
            assert_eq!(String::from_utf8_lossy(&value), expected, "writer {i} on node {node}");
        }
    }
}

/// Without a session a write whose answer is lost is unknown, and is not sent again; everything
/// else is retried.
#[test]
fn plain_writes_through_a_failover_are_done_or_unknown() {
    let mut cluster = Cluster::start_patient(3);
    let mut client = client_of(&endpoints(&cluster));
    client.set_timeout(Duration::from_secs(30));
    client.put(b"n", b"0").expect("a leader");
    let leader = cluster.leader();
    cluster.kill(leader);
    let mut unknown = 0;
    for n in 1..=50 {
        if let Err(e) = client.put(b"n", n.to_string().as_bytes()) {
            assert_eq!(e.effect(), Effect::Unknown, "write {n}: {e}");
            unknown += 1;
        }
    }
    assert!(unknown <= 1, "{unknown} unknown outcomes of one kill");
    let found = client.get(b"n").expect("a read").expect("it was written");
    assert_eq!(&found.value[..], b"50");
}

/// The survivors' election timeout is a minute, and their logs show why they did not wait for it.
/// Guarantee: N11
#[test]
fn killed_leader_is_replaced_without_the_timeout() {
    let mut cluster = Cluster::start_patient(3);
    let leader = cluster.leader();
    let survivors: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let at = cluster.args.iter().position(|arg| arg == "--election-timeout").expect("it is set");
    cluster.args[at + 1] = "1m".to_owned();
    for node in &survivors {
        cluster.terminate(*node);
        cluster.spawn(*node);
        cluster.wait_ready(&[*node]);
        // A forwarded write shows that the links with the leader are up.
        let response = cluster.node(*node).connect().put(b"k", b"before").response;
        assert!(matches!(response, Response::Written { .. }), "{response:?}");
    }
    assert_eq!(cluster.leader(), leader);

    cluster.kill(leader);
    cluster.leader_of(&survivors);
    for node in survivors {
        let log = cluster.node(node).log();
        assert!(log.contains("the leader's process has died"), "{log}");
        assert_eq!(cluster.get(node, b"k").as_deref(), Some(&b"before"[..]));
    }
    cluster.put(b"k", b"after");
}

#[test]
fn a_paused_leader_does_not_hold_a_client_up_for_its_whole_time() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let first = cluster.node(leader).listen.to_string();
    let mut ordered = endpoints(&cluster);
    ordered.sort_by_key(|at| *at != first);
    let mut client = client_of(&ordered);
    let mut session = client.session().expect("a session");
    session.put(b"k", b"1").expect("a write");
    cluster.daemon(leader).signal("STOP");
    let second = session.put(b"k", b"2");
    let read = session.client().get(b"k");
    cluster.daemon(leader).signal("CONT");
    second.expect("another one leads");
    assert_eq!(&read.expect("a read").expect("it is there").value[..], b"2");
}

/// A read at a follower of a frozen leader is answered after the next election.
/// Guarantee: R12
#[test]
fn read_at_a_follower_of_a_frozen_leader_is_not_sent_there() {
    let cluster = Cluster::start(3);
    cluster.put(b"k", b"v");
    cluster.settle();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let frozen = cluster.node(leader).listen.to_string();
    let request = Request::Get { key: b"k", snapshot: SequenceNumber::ZERO };
    let mut reader = cluster.node(follower).connect();
    cluster.daemon(leader).signal("STOP");
    let answer = wait_for("an answer", || match reader.ask(&request).response {
        // An election takes longer on a slow machine than a follower waits for it.
        Response::Error(e) if e.leader != frozen => Err(e),
        other => Ok(other),
    });
    cluster.daemon(leader).signal("CONT");
    assert!(matches!(&answer, Response::Value { value, .. } if value[..] == *b"v"), "{answer:?}");
}

/// Both figures, with release binaries and the settings as they are by default:
/// `cargo test --release --test black_box measure_failover -- --ignored --nocapture`.
/// `BEACH_ROUNDS` (20), `BEACH_ELECTION_TIMEOUT` (1s).
///
/// One writer puts one value after the other, with a client that follows the leader. The time of a
/// failover or a hand-over is the longest between two acknowledged writes, from the last one before
/// SIGKILL or SIGTERM to the leader on.
#[test]
#[ignore = "a measurement"]
fn measure_failover() {
    let set = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.into());
    let rounds: usize = set("BEACH_ROUNDS", "20").parse().expect("a number of rounds");
    let timeout = set("BEACH_ELECTION_TIMEOUT", "1s");
    let mut cluster = Cluster::prepared(3);
    cluster.args = ["--election-timeout", &timeout].map(str::to_owned).to_vec();
    cluster.form();
    for (name, kill) in [("failover, kill -9", true), ("hand-over, SIGTERM", false)] {
        let (mut times, mut unknown) = (Vec::new(), 0);
        for _ in 0..rounds {
            let writer = Writer::start(&endpoints(&cluster));
            wait_until("writes", || writer.count() > 100);
            let leader = cluster.leader();
            let struck = Instant::now();
            if kill {
                cluster.kill(leader);
            } else {
                cluster.terminate(leader);
            }
            let before = writer.count();
            wait_until("writes under the next leader", || writer.count() > before + 100);
            let writes = writer.stop();
            unknown += writes.unknown;
            times.push(writes.silence(struck));
            cluster.spawn(leader);
            cluster.wait_ready(&[leader]);
        }
        times.sort();
        let at = |part: usize| times[(times.len() - 1) * part / 100].as_secs_f64() * 1e3;
        println!(
            "{name}, --election-timeout {timeout}, {rounds} rounds: median {:.0} ms, 90 % {:.0} ms, least {:.0} ms, most {:.0} ms, \
             writes with unknown outcome {unknown}",
            at(50),
            at(90),
            at(0),
            at(100)
        );
    }
}

/// A thread that writes until it is stopped.
struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    thread: thread::JoinHandle<Writes>,
}

/// What it saw.
#[derive(Default)]
struct Writes {
    acknowledged: Vec<Instant>,
    unknown: u64,
}

impl Writes {
    /// The longest time between two acknowledged writes from the last one before this moment on.
    fn silence(&self, struck: Instant) -> Duration {
        let next = self.acknowledged.partition_point(|at| *at <= struck);
        let around = &self.acknowledged[next.saturating_sub(1)..];
        around.windows(2).map(|pair| pair[1] - pair[0]).max().expect("writes before and after")
    }
}

impl Writer {
    fn start(endpoints: &[String]) -> Self {
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&acknowledged));
        let mut client = client_of(endpoints);
        let thread = thread::spawn(move || {
            let mut writes = Writes::default();
            while !stopped.load(Ordering::Relaxed) {
                match client.put(b"k", b"v") {
                    Ok(_) => {
                        writes.acknowledged.push(Instant::now());
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                    Err(e) if e.effect() == Effect::Unknown => writes.unknown += 1,
                    Err(e) => assert_eq!(e.effect(), Effect::NotApplied, "{e}"),
                }
            }
            writes
        });
        Self { stop, acknowledged, thread }
    }

    fn count(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    fn stop(self) -> Writes {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the writer ends")
    }
}
