//! [`Pipelines`]: clients that send several writes at once to any node, without a session and
//! without retries.
//!
//! - in order: of the acknowledged writes of a connection, the one that was sent later has the
//!   later entry
//! - its own entry: no two writes are acknowledged as the same entry, although all these clients
//!   often write equal bytes
//! - read your writes: a stale read on the same connection sees all writes that were acknowledged
//!   there before it was sent
//!
//! [`History`] checks that each write is applied at most once.

use super::caller::Caller;
use super::history::{Floor, History};
use super::marks;
use super::model::WriteId;
use super::users::{millis, value};
use crate::hooks::{ClientPort, Clients, Setup, Verdict, Violation};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::{LogIndex, Nanos, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::{Effect, Opcode, Request, Response};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Clients of this kind.
const PIPELINES: u64 = 2;
/// Most writes that are sent at once.
const DEPTH: u64 = 5;
/// Longest pause after the last reply.
const THINK_MS: u64 = 600;
/// The key that all of them write.
const KEY: &[u8] = b"pipeline";

/// Checks the order of the writes of each connection.
pub struct Pipelines {
    history: Rc<RefCell<History>>,
    pipelines: Vec<Pipeline>,
    acknowledged: Acknowledged,
    stopped: bool,
}

struct Pipeline {
    random: SimRandom,
    caller: Caller<Asked>,
    /// The number of its last value.
    number: u64,
}

enum Asked {
    /// A write that began after this was acknowledged.
    Write(WriteId, Floor),
    /// A stale read that must see this sequence number.
    Read(SequenceNumber),
}

/// The entries of the acknowledged writes.
#[derive(Default)]
struct Acknowledged {
    by_origin: BTreeMap<Origin, LogIndex>,
    by_index: BTreeMap<LogIndex, Origin>,
}

impl Acknowledged {
    fn add(&mut self, origin: Origin, index: LogIndex) -> Verdict {
        if let Some(other) = self.by_index.insert(index, origin) {
            let what = format!("both {other:?} and {origin:?} were acknowledged as entry {index}");
            return Err(Violation::new("each-write-has-its-own-entry", what));
        }
        let earlier = self.by_origin.range(..origin).next_back().filter(|(_, at)| **at > index);
        let later = self.by_origin.range(origin..).next().filter(|(_, at)| **at < index);
        let mut neighbors = earlier.into_iter().chain(later);
        if let Some((other, at)) = neighbors.find(|(other, _)| other.conn == origin.conn) {
            let what = format!("{origin:?} is entry {index}, but {other:?} is entry {at}");
            return Err(Violation::new("writes-of-a-connection-keep-their-order", what));
        }
        self.by_origin.insert(origin, index);
        Ok(())
    }
}

impl Pipelines {
    /// For one run.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let mut random = SimRandom::new(setup.seed ^ 0x91_9e_11_4e);
        let pipelines = (0..PIPELINES).map(|n| Pipeline {
            caller: Caller::new(random.fork(), Nanos(millis(1 + random.below(THINK_MS)))),
            random: random.fork(),
            number: (n + 1) << 56,
        });
        let acknowledged = Acknowledged::default();
        Self { pipelines: pipelines.collect(), history, acknowledged, stopped: false }
    }
}

impl Pipeline {
    fn write(&mut self, port: &mut ClientPort, history: &mut History) {
        self.number += 1;
        let is_common = self.random.chance(1, 3);
        let value =
            if is_common { Bytes::from("common") } else { value(&mut self.random, self.number) };
        let mut batch = WriteBatch::new();
        batch.put(KEY, &value).expect("within the limits");
        let batch = BatchRef::parse(batch.as_bytes()).expect("built just now");
        let id = WriteId::of(batch);
        history.sent(id);
        let request = Request::Write { opcode: Opcode::Put, batch };
        self.caller.send(port, &request, Asked::Write(id, history.floor()));
    }

    fn read(&mut self, port: &mut ClientPort, written: SequenceNumber) {
        let request = Request::StaleGet { key: KEY, snapshot: SequenceNumber::ZERO };
        self.caller.send(port, &request, Asked::Read(written));
    }
}

/// A stale read was sent after a write with the number `written` was acknowledged on its
/// connection.
fn check_read(written: SequenceNumber, answer: &Response, history: &mut History) -> Verdict {
    match answer {
        Response::Value { seq, applied, value } if *seq >= written => {
            history.marks.add(marks::OWN_WRITE_READ, 1);
            history.model.check_get(KEY, *applied, Some((*seq, value)))
        }
        _ => {
            let what = format!("a node acknowledged the write {written}, and then read {answer:?}");
            Err(Violation::new("nodes-read-what-they-acknowledged", what))
        }
    }
}

impl Clients for Pipelines {
    fn next_at(&self) -> Nanos {
        let times = self.pipelines.iter().map(|pipeline| pipeline.caller.next_at(self.stopped));
        times.min().unwrap_or(Nanos::MAX)
    }

    fn act(&mut self, port: &mut ClientPort) {
        let mut history = self.history.borrow_mut();
        for pipeline in &mut self.pipelines {
            if pipeline.caller.is_free(port) && !self.stopped {
                for _ in 0..=pipeline.random.below(DEPTH) {
                    pipeline.write(port, &mut history);
                }
            }
        }
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut ClientPort) {
        for pipeline in &mut self.pipelines {
            let Some(asked) = pipeline.caller.answered(origin, port.now(), THINK_MS) else {
                continue;
            };
            let mut history = self.history.borrow_mut();
            let verdict = match (asked, response) {
                (Asked::Write(id, floor), &Response::Written { index, first_seq, last_seq }) => {
                    history.written(id, floor, index, first_seq, last_seq);
                    if pipeline.random.chance(1, 3) {
                        pipeline.read(port, last_seq);
                    }
                    self.acknowledged.add(origin, index)
                }
                (Asked::Read(written), Response::Stale { answer, .. }) => {
                    check_read(written, answer, &mut history)
                }
                (asked, Response::Error(error)) => {
                    if let (Asked::Write(id, _), Effect::NotApplied) = (asked, error.effect) {
                        history.refused(id);
                    }
                    Ok(())
                }
                _ => {
                    let what = format!("a pipeline got an unexpected reply: {response:?}");
                    Err(Violation::new("answers-fit-their-questions", what))
                }
            };
            history.judge(verdict);
            if !pipeline.caller.is_waiting() && pipeline.random.chance(1, 8) {
                pipeline.caller.leave(port);
            }
        }
    }

    fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        self.pipelines.iter_mut().for_each(|pipeline| pipeline.caller.closed(conn, port));
    }

    fn stop(&mut self) {
        self.stopped = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipeline_entries_are_distinct_and_in_order() {
        let add = |conn, request_id, index| {
            let mut acknowledged = Acknowledged::default();
            let first = Origin { conn: 2, request_id: 5 };
            assert_eq!(acknowledged.add(first, LogIndex(10)), Ok(()));
            acknowledged.add(Origin { conn, request_id }, LogIndex(index)).map_err(|v| v.rule)
        };
        for (conn, request_id, index) in [(2, 6, 11), (2, 4, 9), (1, 6, 11), (3, 4, 9)] {
            assert_eq!(add(conn, request_id, index), Ok(()));
        }
        let order = Err("writes-of-a-connection-keep-their-order".to_owned());
        assert_eq!([add(2, 6, 9), add(2, 4, 11)], [order.clone(), order]);
        assert_eq!(add(3, 1, 10), Err("each-write-has-its-own-entry".to_owned()));
    }
}
