//! Watches of a cluster whose nodes crash one after another.

use beachdb_base::NodeId;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_client::{AdminRequest, Client, ClientError, ClientOptions, ErrorCode, WatchOptions};
use std::sync::mpsc;
use std::time::Duration;
use testkit::cluster::Cluster;

/// Writes before and after each crash.
const WRITES: u64 = 20;
const LAST: &[u8] = b"the end";

/// A client that asks the node at this place first.
fn client(endpoints: &[String], first: usize) -> Client {
    let (before, after) = endpoints.split_at(first);
    let mut options = ClientOptions::new([after, before].concat());
    // An election and a restart take longer than usual on a busy machine.
    options.timeout = Duration::from_secs(60);
    Client::with_options(options).expect("a node")
}

/// The values that a watch returns, up to the last one.
fn watch(mut client: Client, begun: &mpsc::Sender<()>) -> Result<Vec<u64>, ClientError> {
    let mut watch = client.watch(WatchOptions::prefix(b"count/"));
    assert_eq!(watch.wait()?, [], "what is to come");
    begun.send(()).expect("the test waits for this");
    let mut values = Vec::new();
    for change in watch {
        let Change { kind: ChangeKind::Put { value, .. }, .. } = change? else {
            panic!("nothing is deleted")
        };
        if value == LAST {
            break;
        }
        values.push(String::from_utf8_lossy(&value).parse().expect("a number"));
    }
    Ok(values)
}

/// A removed node still runs and replies, but it no longer receives changes.
#[test]
fn watch_leaves_a_node_that_was_removed() {
    let cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    let mut writer = client(&endpoints, 0);
    writer.changes(&WatchOptions::key(b"tide")).expect("a leader");
    let follower = cluster.follower();
    let mut watcher = client(&endpoints, follower as usize - 1);
    let mut watch = watcher.watch(WatchOptions::key(b"tide"));
    assert_eq!(watch.wait(), Ok(Vec::new()), "what is to come");
    writer.admin(&AdminRequest::Remove(NodeId(follower))).expect("a leader");
    let written = writer.put(b"tide", b"low").expect("a majority");
    let change = watch.next().expect("it goes on").expect("no error");
    assert_eq!(change.seq, written.last_seq);
}

/// Guarantee: H4, H5
#[test]
fn past_is_read_on_every_node_back_to_the_floor() {
    let cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    let mut writer = client(&endpoints, 0);
    writer.changes(&WatchOptions::key(b"tide")).expect("a leader");
    let [old, low, _] = [&b"old"[..], b"low", b"high"]
        .map(|value| writer.put(b"tide", value).expect("a majority").last_seq);
    writer.admin(&AdminRequest::TrimHistory(low)).expect("a leader");
    for endpoint in endpoints {
        let mut client = client(&[endpoint], 0);
        // After this read, the node has applied the floor.
        assert_eq!(client.get(b"tide").expect("a node").expect("a value").value, "high");
        assert_eq!(client.get_at(b"tide", low).expect("a node").expect("a value").value, "low");
        let error = client.get_at(b"tide", old).expect_err("it is before the floor");
        assert_eq!(error.code(), Some(ErrorCode::SnapshotTooOld));
        assert!(error.to_string().contains(&low.to_string()), "{error}");
    }
}

/// Guarantee: H1, H3
#[test]
#[ignore = "long"]
fn watches_return_every_write_once_while_each_node_crashes() {
    let mut cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    std::thread::scope(|scope| {
        let (begun, has_begun) = mpsc::channel();
        let watches = [0, 1, 2].map(|first| {
            let (client, begun) = (client(&endpoints, first), begun.clone());
            scope.spawn(move || watch(client, &begun))
        });
        drop(begun);
        assert_eq!(has_begun.iter().take(watches.len()).count(), watches.len());

        let mut writer = client(&endpoints, 0);
        let mut session = writer.session().expect("a leader");
        let mut written = 0;
        let mut write = |many: u64| {
            for _ in 0..many {
                let key = format!("count/{}", written % 7);
                session.put(key.as_bytes(), written.to_string().as_bytes()).expect("a majority");
                written += 1;
            }
        };
        for node in 1..=3 {
            write(WRITES);
            cluster.kill(node);
            write(WRITES);
            cluster.spawn(node);
            cluster.wait_ready(&[node]);
        }
        session.put(b"count/7", LAST).expect("a majority");
        for watch in watches {
            let values = watch.join().expect("no panic").expect("no error");
            assert_eq!(values, (0..written).collect::<Vec<_>>());
        }
    });
}
