//! Stale reads of real processes say how old they are, also after the process was stopped.

use beachdb::client::{Client, ClientOptions};
use beachdb_base::SequenceNumber;
use beachdb_proto::{Request, Response};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use testkit::cluster::Cluster;
use testkit::preload::{CLOCKS, preload};
use testkit::{PATIENCE, let_time_pass, or_skip, wait_until};

const KEY: &[u8] = b"count";

/// A stale read: the count and what it says of its age.
fn stale(response: &Response) -> (u64, Option<Duration>) {
    let Response::Stale { staleness, answer } = response else { panic!("{response:?}") };
    let count = match &**answer {
        Response::Value { value, .. } => {
            std::str::from_utf8(value).expect("text").parse().expect("a number")
        }
        other => panic!("{other:?}"),
    };
    (count, staleness.age_ms.map(Duration::from_millis))
}

/// How long a message between nodes may be on its way on this machine.
const ON_ITS_WAY: Duration = Duration::from_millis(5);

/// A stale read contains every write that was acknowledged before its age began, even right after a
/// pause.
/// Guarantee: R4
#[test]
#[ignore = "long"]
fn a_follower_that_was_stopped_does_not_take_what_waited_for_it_for_new() {
    let _alone = crate::alone();
    let request = Request::StaleGet { key: KEY, snapshot: SequenceNumber::ZERO };
    let mut first_ages = Vec::new();
    for round in 0..3 {
        let mut cluster = Cluster::prepared(3);
        // A slow disk does not cost the leader its lead: writes go on all the while.
        cluster.be_patient();
        cluster.form();
        cluster.put(KEY, b"0");
        cluster.settle();
        let (leader, follower) = (cluster.leader(), cluster.follower());
        let daemon = cluster.daemon(follower);
        let mut reader = cluster.node(follower).connect();
        assert!(stale(&reader.ask(&request).response).1.is_some(), "it was fresh once");
        let stop = Arc::new(AtomicBool::new(false));
        // When each count was acknowledged.
        let acked = Arc::new(Mutex::new(vec![Instant::now()]));
        let writer = thread::spawn({
            let (stop, acked) = (Arc::clone(&stop), Arc::clone(&acked));
            let mut options = ClientOptions::new([cluster.node(leader).listen.to_string()]);
            options.timeout = PATIENCE;
            move || {
                let mut client = Client::with_options(options).expect("it accepts clients");
                // Another node may lead after a pause of the machine.
                let mut session = client.session().expect("a session");
                for count in 1_u64.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    session.put(KEY, count.to_string().as_bytes()).expect("a write");
                    acked.lock().expect("no panic").push(Instant::now());
                }
            }
        });
        wait_until("some writes", || acked.lock().expect("no panic").len() > 10);
        daemon.signal("STOP");
        let_time_pass(Duration::from_secs(2));
        // In front of everybody else when it wakes up.
        reader.send(&request).expect("the kernel takes it");
        // Taken before the signal: it answers while the command that sends the signal still ends.
        let woken = Instant::now();
        let mut asked_at = woken;
        daemon.signal("CONT");
        let mut answers = 0;
        loop {
            let (count, age) = stale(&reader.reply().response);
            answers += 1;
            let age = age.expect("it was fresh once");
            if answers == 1 {
                first_ages.push(age);
            }
            // The answer is not from before this. Its age is cut to whole milliseconds, and does
            // not include the way of the leader's message through the network, which takes a moment
            // on a busy machine.
            let began = asked_at.checked_sub(age + Duration::from_millis(1) + ON_ITS_WAY);
            let acked = acked.lock().expect("no panic");
            let next = acked.get(count as usize + 1);
            if let (Some(began), Some(next)) = (began, next) {
                assert!(
                    *next > began,
                    "round {round}, answer {answers}: count {count} at an age of {age:?}, but {} was acknowledged {:?} before \
                     the age began",
                    count + 1,
                    began - *next
                );
            }
            let at_end = answers > 10
                && woken.elapsed() > Duration::from_secs(1)
                && age < Duration::from_millis(500);
            drop(acked);
            assert!(woken.elapsed() < PATIENCE, "it never becomes fresh again: {age:?}");
            if at_end {
                break;
            }
            asked_at = Instant::now();
            reader.send(&request).expect("it reads");
        }
        stop.store(true, Ordering::Relaxed);
        writer.join().expect("the writer ends well");
    }
    assert!(first_ages.iter().all(|age| *age > Duration::from_millis(1_500)), "{first_ages:?}");
}

/// A node that restarts alone serves stale reads of all acknowledged writes, because its log
/// records the commit index.
/// Guarantee: R11
#[test]
#[ignore = "long"]
fn stale_read_of_the_only_node_that_is_back_sees_what_was_acknowledged() {
    let mut cluster = Cluster::start_patient(3);
    (0..100).for_each(|n| cluster.put(format!("k{n}").as_bytes(), b"v"));
    cluster.settle();
    for clean in [true, false] {
        for id in 1..=3 {
            if clean {
                cluster.terminate(id);
            } else {
                cluster.kill(id);
            }
        }
        cluster.spawn(3);
        let listen = cluster.node(3).listen;
        wait_until("it accepts clients", || TcpStream::connect(listen).is_ok());
        let mut options = ClientOptions::new([listen.to_string()]);
        options.timeout = PATIENCE;
        let mut client = Client::with_options(options).expect("it accepts clients");
        for key in ["k0", "k99"] {
            let (found, staleness) = client.get_stale(key.as_bytes()).expect("a stale read");
            assert_eq!(found.map(|found| found.value.to_vec()), Some(b"v".to_vec()), "{key}");
            assert_eq!(staleness.age_ms, None, "nobody says how old it is");
        }
        cluster.spawn(1);
        cluster.spawn(2);
        cluster.wait_ready(&[1, 2, 3]);
        cluster.settle();
    }
}

/// The age of a stale read includes the time for which the machine was suspended.
/// Guarantee: R4
#[test]
fn the_time_for_which_the_machine_was_suspended_is_in_the_age() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let mut cluster = Cluster::prepared(2);
    let Some(library) = or_skip(preload(cluster.dir.path(), CLOCKS)) else { return };
    let ahead = cluster.dir.path().join("ahead");
    let clock = format!("BOOT_CLOCK={}", ahead.display());
    for node in &mut cluster.nodes {
        node.wrap = ["env", &library, &clock].map(str::to_owned).to_vec();
    }
    cluster.form();
    cluster.put(KEY, b"0");
    cluster.settle();
    let follower = cluster.follower();
    // It hears nothing new.
    cluster.kill(3 - follower);
    std::fs::write(ahead, HOUR.as_secs().to_string()).expect("a file of ours");
    // A turn that began before would take a request for an hour old.
    wait_until("its clock is ahead", || {
        let uptime_ms = cluster.node(follower).field("uptime_ms").parse::<u64>();
        uptime_ms.is_ok_and(|ms| Duration::from_millis(ms) >= HOUR)
    });
    let request = Request::StaleGet { key: KEY, snapshot: SequenceNumber::ZERO };
    let (_, age) = stale(&cluster.node(follower).connect().ask(&request).response);
    assert!(age >= Some(HOUR), "{age:?}");
}
