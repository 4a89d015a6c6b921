//! A small server with the protocol of beachd, which can return wrong replies on purpose.

use beachdb_base::batch::Op;
use beachdb_base::{LogIndex, NodeId, SequenceNumber};
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::{
    Effect, ErrorCode, ErrorReply, HelloReply, Registered, Request, Response, ScanEntry, ScanRange,
    ScanReply,
};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// The fault of the server. After every twentieth request, it affects the next suitable request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lie {
    Nothing,
    /// The server closes the connection instead of replying. The write may be applied. This is not
    /// a wrong reply.
    NoAnswer,
    /// A get returns the value before the last one, and reports the current state as its source.
    StaleValue,
    /// The same, but the get reports the old state as its source.
    StaleState,
    /// A write is acknowledged, but not applied.
    LostWrite,
    /// The last put of a batch is not applied.
    TornBatch,
    /// A scan omits a key.
    MissingKey,
    /// A get returns the right value with a wrong last byte.
    DamagedValue,
    /// Some keys can be written but not read, as with a damaged block. This is not a wrong reply.
    Unreadable,
}

/// All versions of each key.
#[derive(Default)]
pub struct Store {
    /// The last sequence number.
    pub seq: u64,
    /// The versions of each key with their sequence numbers.
    keys: BTreeMap<Vec<u8>, Vec<(u64, Bytes)>>,
    /// The sequence numbers of each write in a session, by client id and the write's number in the
    /// session.
    applied: BTreeMap<(u64, u64), (u64, u64)>,
    requests: u64,
    /// The user that must log in first on each connection.
    pub user: Option<&'static str>,
    /// The next suitable request is affected by the fault.
    due: bool,
}

impl Store {
    /// A store with an existing key.
    pub fn with(key: &[u8], version: (u64, Bytes)) -> Self {
        let keys = BTreeMap::from([(key.to_vec(), vec![version])]);
        Self { seq: 9, keys, ..Self::default() }
    }

    /// All existing keys.
    pub fn keys(&self) -> Vec<String> {
        self.keys.keys().map(|key| String::from_utf8(key.clone()).unwrap()).collect()
    }

    /// The reply; `None` closes the connection.
    fn answer(&mut self, request: &Request<'_>, lie: Lie) -> Option<Response> {
        self.requests += 1;
        self.due |= self.requests.is_multiple_of(20);
        let applied = SequenceNumber(self.seq);
        match request {
            Request::Get { key, .. } if lie == Lie::Unreadable && key.ends_with(b"7") => {
                let damaged =
                    ErrorReply::new(ErrorCode::ReadError, Effect::None, "a damaged block");
                Some(Response::Error(damaged))
            }
            Request::Get { key, .. } => {
                let versions = self.keys.get(*key).map_or(&[][..], |versions| versions);
                let stale = matches!(lie, Lie::StaleValue | Lie::StaleState)
                    && versions.len() > 1
                    && std::mem::take(&mut self.due);
                let Some((seq, value)) = versions.iter().rev().nth(usize::from(stale)) else {
                    return Some(Response::NotFound { applied });
                };
                let mut value = value.to_vec();
                if lie == Lie::DamagedValue && std::mem::take(&mut self.due) {
                    *value.last_mut().unwrap() ^= 1;
                }
                let seq = SequenceNumber(*seq);
                let applied = if stale && lie == Lie::StaleState { seq } else { applied };
                Some(Response::Value { seq, applied, value: value.into() })
            }
            Request::Write { batch, .. } => {
                let numbers = (batch.client_id(), batch.client_sequence());
                if let Some((first, last)) = self.applied.get(&numbers) {
                    return Some(written(*first, *last));
                }
                let first = self.seq + 1;
                let fits = match lie {
                    Lie::LostWrite | Lie::NoAnswer => true,
                    Lie::TornBatch => batch.len() > 1,
                    _ => false,
                };
                let lies = fits && std::mem::take(&mut self.due);
                let lost = match lie {
                    Lie::LostWrite if lies => batch.len(),
                    Lie::TornBatch if lies => 1,
                    Lie::NoAnswer if lies && self.requests.is_multiple_of(2) => return None,
                    _ => 0,
                };
                for (at, op) in batch.ops().enumerate() {
                    self.seq += 1;
                    let (key, value) = match op {
                        Op::Put { key, value } => (key, value),
                        Op::Delete { key } => {
                            self.keys.remove(key);
                            continue;
                        }
                        other => panic!("{other:?}"),
                    };
                    if at < batch.len() - lost {
                        let versions = self.keys.entry(key.to_vec()).or_default();
                        versions.push((self.seq, Bytes::copy_from_slice(value)));
                    }
                }
                if numbers != (0, 0) {
                    self.applied.insert(numbers, (first, self.seq));
                }
                (lie != Lie::NoAnswer || !lies).then(|| written(first, self.seq))
            }
            Request::Scan(scan) => {
                let ScanRange::Range { start, end } = scan.range else { panic!("{scan:?}") };
                let is_in = |key: &[u8]| end.is_empty() || key < end;
                let mut keys = self.keys.range(start.to_vec()..).filter(|(key, _)| is_in(key));
                let mut entries: Vec<ScanEntry> = (&mut keys)
                    .take(scan.limit as usize)
                    .map(|(key, versions)| {
                        let (seq, value) = versions.last().unwrap();
                        let key = Bytes::copy_from_slice(key);
                        ScanEntry { key, seq: SequenceNumber(*seq), value: value.clone() }
                    })
                    .collect();
                let resume = keys.next().map(|(key, _)| key.clone());
                if lie == Lie::MissingKey && entries.len() > 1 && std::mem::take(&mut self.due) {
                    entries.remove(entries.len() / 2);
                }
                let keys_only = false;
                Some(Response::Scan(ScanReply {
                    snapshot: applied,
                    applied,
                    keys_only,
                    entries,
                    resume,
                }))
            }
            Request::Hello(_) => {
                Some(Response::Hello(HelloReply::with_limits(NodeId(3), "beach", 0)))
            }
            Request::Auth(auth) => {
                assert_eq!(Some(auth.user), self.user);
                Some(Response::LoggedIn)
            }
            Request::Register => {
                self.seq += 1;
                Some(Response::Registered(Registered { client_id: self.seq, applied, window: 256 }))
            }
            Request::Status => {
                let leads =
                    json!({"node": 3, "version": "9", "role": "leader", "term": 1, "leader": 3});
                Some(Response::Status(leads.to_string()))
            }
            Request::Stats => Some(Response::Stats(self.stats().to_string())),
            other => panic!("{other:?}"),
        }
    }

    /// Each call reports one more flush.
    fn stats(&self) -> Value {
        let flushes = self.requests;
        json!({
            "engine": {
                "flushes": flushes, "flush_ms": 30 * flushes, "compactions": 0,
                "compaction_state": "idle", "stalls": {"memtables_ms": 0},
            },
            "requests": {"busy": 0},
            "stages": {"total": {"sum_us": 9.0 * flushes as f64, "buckets": [[9_000, flushes]]}},
        })
    }
}

fn written(first: u64, last: u64) -> Response {
    let (first_seq, last_seq) = (SequenceNumber(first), SequenceNumber(last));
    Response::Written { index: LogIndex(last), first_seq, last_seq }
}

/// Serves `store` until the test ends.
pub fn server(store: Arc<Mutex<Store>>, lie: Lie) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let store = Arc::clone(&store);
            thread::spawn(move || serve(stream, &store, lie));
        }
    });
    address
}

/// Serves one connection until either side ends it.
fn serve(mut stream: TcpStream, store: &Mutex<Store>, lie: Lie) -> Option<()> {
    let (mut input, mut buffer) = (Vec::new(), [0; 4096]);
    let mut is_known = store.lock().unwrap().user.is_none();
    loop {
        let n = stream.read(&mut buffer).ok().filter(|n| *n > 0)?;
        input.extend_from_slice(&buffer[..n]);
        while let Decoded::Frame { header, body, consumed } =
            frame::decode(&input, CrcPolicy::OptionalOnLoopback).unwrap()
        {
            let request = Request::decode_frame(&header, body).unwrap();
            is_known |= matches!(request, Request::Auth(_));
            assert!(is_known || matches!(request, Request::Hello(_)), "{request:?} of a stranger");
            let response = store.lock().unwrap().answer(&request, lie)?;
            let mut out = Vec::new();
            response.encode(&mut out, header.opcode, header.request_id);
            stream.write_all(&out).ok()?;
            input.drain(..consumed);
        }
    }
}
