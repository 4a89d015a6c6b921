//! [`History`]: all requests and replies, and the checks that are possible immediately.
//!
//! An operation takes 48 bytes, and each of its keys takes 24 more. These are its *facts*: the
//! number of the key, the number of the value, and the sequence number. The facts of a write are
//! added with the request, those of a read with the reply.

use super::findings::Findings;
use crate::clock;
use crate::stamp::Stamp;
use beachdb_base::batch;
use beachdb_proto::frame::{self, CrcPolicy, FrameHeader};
use beachdb_proto::{Effect, Request, Response, ScanRange};
use bytes::Bytes;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, Write};

/// Largest history in bytes, enough for about 3.5 million gets. Judging takes less than the same
/// amount again. For a key with very many concurrent writes, it briefly takes up to 512 MiB
/// ([`beach_register`]).
pub const HISTORY_BYTES_MAX: usize = 256 << 20;
/// Memory of a key besides its bytes: its entry in the map, and the read at the end of the run.
const KEY_BYTES: usize = 48 + size_of::<Operation>() + size_of::<Fact>();
/// The key has no value. The values of this run are numbered from 1.
pub(super) const NOTHING: u64 = 0;
/// Marks a value from before the run or from another client. The other bits are its sequence
/// number.
pub(super) const FOREIGN: u64 = 1 << 63;
/// Used instead of a key: the range has no end.
pub(super) const NO_END: u32 = u32::MAX;

/// The outcome of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    /// Unknown: a write may take effect at any time, or never.
    Unknown,
    /// It succeeded.
    Ok,
    /// It was refused and will never take effect.
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Put,
    Batch,
    Get,
    Scan,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub call: u64,
    /// 0 without a reply.
    pub ret: u64,
    /// The sequence number of the state that a read saw.
    pub seen: u64,
    pub kind: Kind,
    pub outcome: Outcome,
    /// The index of its first fact, and the number of its facts.
    pub first: u32,
    pub count: u32,
    /// The range of a scan.
    pub from: u32,
    pub to: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fact {
    pub op: u32,
    pub key: u32,
    pub value: u64,
    /// The sequence number of the write that set the value; 0 if unknown.
    pub seq: u64,
}

/// A request without a reply.
#[derive(Debug)]
struct Open {
    op: u32,
    /// The highest sequence number in any reply before the request.
    floor: u64,
    /// It is a write in a session: it may be retried, and is applied once.
    repeats: bool,
}

/// The requests and replies of a run, with their times.
#[derive(Debug)]
pub struct History {
    run: u64,
    bytes_max: usize,
    pub(super) ops: Vec<Operation>,
    pub(super) facts: Vec<Fact>,
    /// For each value of this run, the index of the fact that wrote it.
    pub(super) written: Vec<u32>,
    /// Keys with their numbers, in the order in which they first appeared.
    pub(super) keys: BTreeMap<Box<[u8]>, u32>,
    key_bytes: usize,
    open: BTreeMap<u64, Open>,
    floor: u64,
    last_moment: u64,
    pub(super) findings: Findings,
}

impl History {
    /// The history of a run whose values have this stamp. It is full at `bytes_max` bytes.
    #[must_use]
    pub fn new(run: u64, bytes_max: usize) -> Self {
        Self {
            run,
            bytes_max,
            ops: Vec::new(),
            facts: Vec::new(),
            written: Vec::new(),
            keys: BTreeMap::new(),
            key_bytes: 0,
            open: BTreeMap::new(),
            floor: 0,
            last_moment: 1,
            findings: Findings::default(),
        }
    }

    /// Whether the run has to end.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let ops = self.ops.len() * size_of::<Operation>();
        ops + self.facts.len() * size_of::<Fact>() + self.key_bytes >= self.bytes_max
    }

    /// The current time in nanoseconds. No two results are equal.
    fn moment(&mut self) -> u64 {
        self.last_moment = clock::now().max(self.last_moment + 1);
        self.last_moment
    }

    fn key(&mut self, key: &[u8]) -> u32 {
        if let Some(number) = self.keys.get(key) {
            return *number;
        }
        let number = self.keys.len() as u32;
        self.key_bytes += key.len() + KEY_BYTES;
        self.keys.insert(key.into(), number);
        number
    }

    fn fact(&mut self, key: &[u8], value: u64, seq: u64) {
        let op = self.ops.len() as u32 - 1;
        let key = self.key(key);
        self.facts.push(Fact { op, key, value, seq });
    }

    /// Records a request before it is sent.
    ///
    /// # Panics
    /// If no workload has such a request.
    pub fn asked(&mut self, request: &[u8]) {
        let (header, body) = split(request).expect("a frame that was just encoded");
        let request = Request::decode_frame(&header, body).expect("a request just encoded");
        let call = self.moment();
        let first = self.facts.len() as u32;
        let mut op = Operation {
            call,
            ret: 0,
            seen: 0,
            kind: Kind::Get,
            outcome: Outcome::Unknown,
            first,
            count: 0,
            from: 0,
            to: NO_END,
        };
        match request {
            Request::Get { key, .. } => op.from = self.key(key),
            Request::Scan(scan) => {
                let ScanRange::Range { start, end: b"" } = scan.range else {
                    unreachable!("workloads scan from a key on: {scan:?}");
                };
                op.kind = Kind::Scan;
                op.from = self.key(start);
            }
            Request::Write { batch, .. } => {
                op.count = batch.len() as u32;
                op.kind = if op.count == 1 { Kind::Put } else { Kind::Batch };
            }
            other => unreachable!("no workload asks for {other:?}"),
        }
        self.ops.push(op);
        let mut repeats = false;
        if let Request::Write { batch, .. } = request {
            repeats = batch.client_id() != 0;
            for write in batch.ops() {
                let batch::Op::Put { key, value } = write else {
                    unreachable!("workloads only put: {write:?}");
                };
                self.written.push(self.facts.len() as u32);
                let number = self.written.len() as u64;
                assert_eq!(Stamp::of(value), Some(Stamp { run: self.run, number }), "its stamp");
                self.fact(key, number, 0);
            }
        }
        let open = Open { op: self.ops.len() as u32 - 1, floor: self.floor, repeats };
        self.open.insert(header.request_id, open);
    }

    /// Records that the write with the id `before` is retried with the id `id`. Both are one
    /// operation.
    pub fn asked_again(&mut self, before: u64, id: u64) {
        if let Some(open) = self.open.remove(&before) {
            self.open.insert(id, open);
        }
    }

    /// Records a reply. An error means that the reply does not match its request.
    pub fn answered(&mut self, reply: &[u8]) -> Result<(), String> {
        let (header, body) = split(reply).ok_or("the server sent a reply that is not a frame")?;
        let reply =
            Response::decode(&header, &Bytes::copy_from_slice(body)).map_err(|e| e.to_string())?;
        let Some(open) = self.open.remove(&header.request_id) else {
            let id = header.request_id;
            return Err(format!("the server replied to request id {id}, which is not in flight"));
        };
        let Open { op: at, floor, repeats } = open;
        let ret = self.moment();
        let mut op = self.ops[at as usize];
        match (op.kind, reply) {
            // The error concerns only this attempt. The outcome of the write is unknown until an
            // attempt succeeds.
            (_, Response::Error(_)) if repeats => {
                self.open.insert(header.request_id, open);
                return Ok(());
            }
            (_, Response::Error(error)) => {
                if error.effect == Effect::NotApplied {
                    op.outcome = Outcome::Refused;
                }
                self.ops[at as usize] = op;
                return Ok(());
            }
            (Kind::Put | Kind::Batch, Response::Written { first_seq, last_seq, .. }) => {
                let facts = op.first as usize..(op.first + op.count) as usize;
                for (fact, seq) in self.facts[facts].iter_mut().zip(first_seq.0..) {
                    fact.seq = seq;
                }
                if last_seq.0.wrapping_sub(first_seq.0) != u64::from(op.count) - 1 {
                    let numbers = format!("{} to {}", first_seq.0, last_seq.0);
                    self.findings.add(|| {
                        format!("a batch of {} writes got the sequence numbers {numbers}", op.count)
                    });
                }
                if first_seq.0 <= floor {
                    self.findings.add(|| {
                        format!(
                            "a write got sequence number {}, but it began after a reply with {floor}",
                            first_seq.0
                        )
                    });
                }
                op.seen = last_seq.0;
            }
            (Kind::Get, Response::Value { seq, applied, value }) => {
                self.found(&mut op, at, &[(None, seq.0, &value)]);
                op.seen = applied.0;
            }
            (Kind::Get, Response::NotFound { applied }) => {
                self.found(&mut op, at, &[]);
                self.facts.push(Fact { op: at, key: op.from, value: NOTHING, seq: 0 });
                op.count = 1;
                op.seen = applied.0;
            }
            (Kind::Scan, Response::Scan(scan)) => {
                let entries: Vec<_> = scan
                    .entries
                    .iter()
                    .map(|entry| (Some(&entry.key[..]), entry.seq.0, &entry.value))
                    .collect();
                self.found(&mut op, at, &entries);
                op.to = scan.resume.map_or(NO_END, |resume| self.key(&resume));
                op.seen = scan.snapshot.0;
            }
            (kind, other) => {
                return Err(format!(
                    "the server sent a wrong kind of reply to a {kind:?}: {other:?}"
                ));
            }
        }
        if op.seen < floor {
            self.findings.add(|| {
                format!(
                    "stale: a {:?} saw the state at sequence number {}, but it began after a reply with {floor}",
                    op.kind, op.seen
                )
            });
        }
        self.floor = self.floor.max(op.seen);
        op.ret = ret;
        op.outcome = Outcome::Ok;
        self.ops[at as usize] = op;
        Ok(())
    }

    /// Adds the facts of a read. An entry without a key belongs to the key of the get.
    fn found(&mut self, op: &mut Operation, at: u32, entries: &[(Option<&[u8]>, u64, &Bytes)]) {
        op.first = self.facts.len() as u32;
        op.count = entries.len() as u32;
        for &(key, seq, value) in entries {
            let key = key.map_or(op.from, |key| self.key(key));
            let value = match Stamp::of(value) {
                Some(stamp) if stamp.run == self.run => {
                    if let Err(damage) = stamp.check(value) {
                        let told =
                            || format!("value {} was returned damaged: {damage}", stamp.number);
                        self.findings.add(told);
                    }
                    stamp.number
                }
                _ => FOREIGN | seq,
            };
            self.facts.push(Fact { op: at, key, value, seq });
        }
    }

    /// The facts of an operation.
    pub(super) fn facts_of(&self, op: &Operation) -> &[Fact] {
        &self.facts[op.first as usize..][..op.count as usize]
    }

    /// The keys by their numbers.
    pub(super) fn names(&self) -> Vec<&[u8]> {
        let mut names = vec![&[][..]; self.keys.len()];
        for (key, number) in &self.keys {
            names[*number as usize] = key;
        }
        names
    }

    /// Writes the history as JSON lines, in the format that the parent module describes.
    pub fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
        #[derive(Serialize)]
        struct Line {
            op: Kind,
            call: u64,
            #[serde(rename = "return")]
            ret: Option<u64>,
            outcome: Outcome,
            seq: Option<u64>,
            entries: Vec<(String, Option<u64>, u64)>,
            #[serde(skip_serializing_if = "Option::is_none")]
            from: Option<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            to: Option<Option<String>>,
        }
        let names = self.names();
        let text = |key: u32| names[key as usize].escape_ascii().to_string();
        for op in &self.ops {
            let value = |fact: &Fact| match fact.value {
                NOTHING => None,
                foreign if foreign & FOREIGN != 0 => Some(0),
                ours => Some(ours),
            };
            let entries = self.facts_of(op).iter();
            let scans = op.kind == Kind::Scan;
            let line = Line {
                op: op.kind,
                call: op.call,
                ret: (op.ret != 0).then_some(op.ret),
                outcome: op.outcome,
                seq: (op.outcome == Outcome::Ok).then_some(op.seen),
                entries: entries.map(|fact| (text(fact.key), value(fact), fact.seq)).collect(),
                from: scans.then(|| text(op.from)),
                to: scans.then(|| (op.to != NO_END).then(|| text(op.to))),
            };
            serde_json::to_writer(&mut *out, &line)?;
            out.write_all(b"\n")?;
        }
        Ok(())
    }
}

fn split(bytes: &[u8]) -> Option<(FrameHeader, &[u8])> {
    match frame::decode(bytes, CrcPolicy::OptionalOnLoopback) {
        Ok(frame::Decoded::Frame { header, body, .. }) => Some((header, body)),
        _ => None,
    }
}
