//! Protects the keys of other clients in a database that is in use. A run overwrites them only with
//! `--overwrite`, and can delete its own keys afterwards.
//!
//! The load generator recognizes its keys by their values ([`Workload::wrote`]), including those of
//! earlier runs. Before a run it reads a few entries at `SAMPLES` places of the range that the run
//! writes to. Among many keys of its own, it can miss a single foreign key. The clean-up reads
//! every entry, and deletes a key only if its value has not changed since it was read.

use crate::clock;
use crate::driver::{DriverOptions, Socket};
use crate::etcd::{self, unless_pending};
use crate::workload::Workload;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_BATCH_CONDITIONS;
use beachdb_client::{ClientError, ClientOptions, Regions, ScanOptions};
use beachdb_proto::text::quote;
use bytes::Bytes;
use std::io::{self, Read, Write};
use std::time::Duration;

/// Number of places that are checked in the range of the run.
const SAMPLES: u64 = 16;
/// Most entries to read at each place, and about how many bytes.
const SAMPLE_ENTRIES: usize = 16;
const SAMPLE_BYTES: usize = 64 << 10;

/// The existing keys, from the view of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForeignKeys {
    /// There are no keys, or only those of earlier runs.
    Absent,
    /// There are foreign keys such as this one, but the run does not write them.
    Beside(Vec<u8>),
    /// The run would overwrite foreign keys such as this one.
    InTheWay(Vec<u8>),
}

impl ForeignKeys {
    /// A note to print before the run; an error if the run must not begin.
    pub fn advice(&self, cleans_up: bool) -> Result<Option<String>, String> {
        match self {
            Self::Beside(key) if !cleans_up => Ok(Some(format!(
                "note: this database is in use: it has keys such as {}. The run adds its own keys; with --target beachd, --clean-up deletes them afterwards",
                quote(key)
            ))),
            Self::Absent | Self::Beside(_) => Ok(None),
            Self::InTheWay(key) => Err(format!(
                "this run would overwrite keys that beach-loadgen did not write, such as {}; nothing was written. \
                 Use --key-prefix for different keys, or --overwrite to overwrite them",
                quote(key)
            )),
        }
    }
}

/// Looks for foreign keys in BeachDB.
pub fn in_beachd(options: ClientOptions, workload: &mut Workload) -> Result<ForeignKeys, String> {
    let mut client = Regions::with_options(options).map_err(|e| e.to_string())?;
    look(workload, |start, end, limit| {
        let options = ScanOptions { limit: Some(limit.into()), ..ScanOptions::range(start, end) };
        let entries = client.scan(options).map(|entry| entry.map(|it| (it.key, it.value)));
        entries.collect::<Result<_, _>>().map_err(|e| e.to_string())
    })
}

/// Looks for foreign keys through etcd's API.
pub fn in_etcd(options: &DriverOptions, workload: &mut Workload) -> Result<ForeignKeys, String> {
    look(workload, |start, end, limit| etcd::scan(options, start, end, limit))
}

/// `scan` returns at most so many entries of a range. An empty bound is an open end.
fn look(
    workload: &mut Workload,
    mut scan: impl FnMut(&[u8], &[u8], u32) -> Result<Vec<(Bytes, Bytes)>, String>,
) -> Result<ForeignKeys, String> {
    let entries = sample_entries(workload) as u32;
    let (first, end) = workload.range();
    let mut starts = Vec::from_iter((0..SAMPLES).map(|place| workload.key_at(place, SAMPLES)));
    starts.dedup();
    let within = starts.iter().map(|start| (&start[..], &end[..], true));
    let beside = [(&b""[..], &first[..], false), (&end[..], &b""[..], false)];

    let mut found = ForeignKeys::Absent;
    for (from, to, is_needed) in within.chain(beside) {
        // The user may have no right to read the keys beside those of the run.
        let sample =
            scan(from, to, entries).or_else(|e| if is_needed { Err(e) } else { Ok(Vec::new()) });
        for (key, value) in sample? {
            // An earlier run may have had more keys, or keys of another size.
            if workload.wrote(&key, &value) {
                continue;
            }
            if is_needed && workload.writes(&key) {
                return Ok(ForeignKeys::InTheWay(key.to_vec()));
            }
            if found == ForeignKeys::Absent {
                found = ForeignKeys::Beside(key.to_vec());
            }
        }
    }
    Ok(found)
}

fn sample_entries(workload: &Workload) -> usize {
    (SAMPLE_BYTES / workload.mean_value_size().max(1)).clamp(1, SAMPLE_ENTRIES)
}

/// Looks for foreign keys in Redis, which has no order of keys. So it reads single keys of the run.
pub fn in_redis(options: &DriverOptions, workload: &mut Workload) -> Result<ForeignKeys, String> {
    let places = SAMPLES * sample_entries(workload) as u64;
    let mut keys = Vec::from_iter((0..places).map(|place| workload.key_at(place, places)));
    keys.dedup();
    let values = redis_values(options, &keys).map_err(|e| e.to_string())?;
    let mut existing = keys.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?)));
    let foreign = existing.find(|(key, value)| !workload.wrote(key, value));
    Ok(foreign.map_or(ForeignKeys::Absent, |(key, _)| ForeignKeys::InTheWay(key)))
}

/// Sends a GET for each key.
fn redis_values(options: &DriverOptions, keys: &[Vec<u8>]) -> io::Result<Vec<Option<Vec<u8>>>> {
    let endpoint = options.endpoints[0];
    let tcp = std::net::TcpStream::connect_timeout(&endpoint, options.timeout)?;
    tcp.set_nonblocking(true)?;
    let mut socket =
        Socket::new(mio::net::TcpStream::from_std(tcp), endpoint, options.tls.as_ref())?;
    let get = |key: &Vec<u8>| {
        [format!("*2\r\n$3\r\nGET\r\n${}\r\n", key.len()).as_bytes(), key, b"\r\n"].concat()
    };
    let mut output = keys.iter().flat_map(get).collect::<Vec<u8>>();

    let deadline = clock::now().saturating_add(options.timeout.as_nanos() as u64);
    let (mut input, mut chunk, mut values) = (Vec::new(), vec![0; SAMPLE_BYTES], Vec::new());
    while values.len() < keys.len() {
        if clock::now() > deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        output.drain(..unless_pending(socket.write(&output))?.unwrap_or(0));
        unless_pending(socket.flush())?;
        match unless_pending(socket.read(&mut chunk))? {
            Some(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Some(length) => input.extend_from_slice(&chunk[..length]),
            None => beachdb_env::os::pause(Duration::from_millis(1)),
        }
        while let Some(value) = take_redis_value(&mut input)? {
            values.push(value);
        }
    }
    Ok(values)
}

/// Removes the reply to a GET from `input`, if it is complete.
fn take_redis_value(input: &mut Vec<u8>) -> io::Result<Option<Option<Vec<u8>>>> {
    let Some(start) = input.iter().position(|byte| *byte == b'\n').map(|end| end + 1) else {
        return Ok(None);
    };
    let line = String::from_utf8_lossy(&input[..start]).trim_end().to_owned();
    let (value, end) = match line.strip_prefix('$').map(str::parse::<u32>) {
        _ if line == "$-1" => (None, start),
        // The key exists, and is a list or a set. A SET would replace it.
        _ if line.starts_with("-WRONGTYPE") => (Some(line.into_bytes()), start),
        Some(Ok(length)) => match input.get(start..start + length as usize + 2) {
            Some(value) => (Some(value[..length as usize].to_vec()), start + value.len()),
            None => return Ok(None),
        },
        _ => return Err(io::Error::other(format!("unexpected reply to GET: {line:?}"))),
    };
    input.drain(..end);
    Ok(Some(value))
}

/// Deletes the keys of this run, and of earlier runs with the same prefix and key size. Returns
/// their number.
pub fn clean_up(options: ClientOptions, workload: &mut Workload) -> Result<u64, ClientError> {
    let mut client = Regions::with_options(options)?;
    client.set_exactly_once(false);
    let (mut start, end) = workload.range();
    let mut deleted = 0;
    loop {
        let limit = Some(MAX_BATCH_CONDITIONS as u64);
        let mut batch = WriteBatch::new();
        let mut last = None;
        let map = client.map().clone();
        let mut region = None;
        for entry in client.scan(ScanOptions { limit, ..ScanOptions::range(&start, &end) }) {
            let entry = entry?;
            // A batch cannot span regions.
            let owner = map.owner(&entry.key).map(|owner| owner.id);
            if *region.get_or_insert(owner) != owner {
                break;
            }
            if workload.writes(&entry.key) && workload.wrote(&entry.key, &entry.value) {
                batch.require(&entry.key, Expect::Seq(entry.seq))?;
                batch.delete(&entry.key)?;
            }
            last = Some(entry.key);
        }
        let Some(last) = last else { return Ok(deleted) };
        if !batch.is_empty() {
            match client.write(&batch) {
                Ok(_) => deleted += batch.len() as u64,
                // Another client has written one of these keys: read them again.
                Err(e) if e.failed_condition().is_some() => continue,
                Err(e) => return Err(e),
            }
        }
        start = last.to_vec();
        start.push(0);
    }
}
