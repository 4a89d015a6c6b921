//! [`Watcher`]: a client that watches the keys of the users, and resumes at the next node as etcd's
//! Go client does.
//!
//! It resumes after the revision of its last event or progress notification. It moves to the next
//! node when its stream breaks or is silent. Sometimes it moves even if the stream works.

use super::grpc::{Connection, Failure};
use super::notes::{Change, key};
use crate::load::KEYS;
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{Empty, WatchCreateRequest, WatchRequest, WatchResponse};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};
use testkit::{PATIENCE, let_time_pass};

/// It leaves a node that sends nothing for this long.
const SILENCE: Duration = Duration::from_secs(1);
/// Most responses that it takes from one node.
const RESPONSES: u64 = 100;

/// A gRPC client that watches the keys of a run.
pub struct Watcher {
    random: SimRandom,
    /// The first revision whose events it does not have.
    next: i64,
    /// In the order of their arrival.
    pub events: Vec<Change>,
    /// How often it got events from another node than before.
    pub resumed: u64,
}

impl Watcher {
    pub const fn new(first: i64, random: SimRandom) -> Self {
        Self { random, next: first, events: Vec::new(), resumed: 0 }
    }

    /// Begins at the node `nodes[at]`, and watches until it has all events up to the revision
    /// `last`.
    pub fn run(
        mut self,
        nodes: &[SocketAddr],
        at: usize,
        last: &AtomicI64,
        abort: &AtomicBool,
    ) -> Self {
        let (mut source, mut advanced) = (None, Instant::now());
        for node in nodes.iter().cycle().skip(at) {
            let (next, events) = (self.next, self.events.len());
            if self.watch(*node, last).is_err() {
                let_time_pass(Duration::from_millis(10));
            }
            if self.events.len() > events {
                self.resumed += u64::from(source.replace(node).is_some_and(|old| old != node));
            }
            if self.next > last.load(Ordering::SeqCst) || abort.load(Ordering::Relaxed) {
                break;
            }
            if self.next > next {
                advanced = Instant::now();
            }
            assert!(advanced.elapsed() < PATIENCE, "no node sends revision {next}");
        }
        // A write with an unknown outcome may be applied even later.
        self.events.retain(|event| event.revision <= last.load(Ordering::SeqCst));
        self
    }

    fn watch(&mut self, node: SocketAddr, last: &AtomicI64) -> Result<(), Failure> {
        let mut connection = Connection::open(node)?;
        let mut stream = connection.begin("Watch/Watch", None)?;
        let create = WatchCreateRequest {
            key: key(0).into(),
            range_end: key(KEYS).into(),
            start_revision: self.next,
            ..WatchCreateRequest::default()
        };
        stream.send(
            &WatchRequest { create_request: Some(create), ..WatchRequest::default() },
            false,
        )?;
        let progress = WatchRequest { progress_request: Some(Empty {}), ..WatchRequest::default() };
        for _ in 0..=self.random.below(RESPONSES) {
            let response: WatchResponse = connection.wait(SILENCE, stream.message())?;
            assert!(!response.canceled, "a watch from {} on: {response:?}", self.next);
            self.events.extend(response.events.iter().map(Change::of));
            if !response.created {
                let event = self.events.last().filter(|_| !response.events.is_empty());
                let header = response.header.expect("a header");
                self.next = event.map_or(header.revision, |event| event.revision) + 1;
            }
            if self.next > last.load(Ordering::SeqCst) {
                break;
            }
            // At first the watch is behind, so a notification could overtake its events.
            if response.created || self.random.chance(1, 5) {
                stream.send(&progress, false)?;
            }
        }
        Ok(())
    }
}
