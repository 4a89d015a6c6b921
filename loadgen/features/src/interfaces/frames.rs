//! BeachDB's binary protocol, without the client library.

use super::{Caller, Run, pipe};
use crate::op::{Op, TTL_SECONDS, end_of};
use crate::systems::{Kind, System};
use anyhow::{Context, Result, bail};
use beachdb_client::base::batch::BatchRef;
use beachdb_client::{Bytes, OpResult, SequenceNumber};
use beachdb_proto::frame::{HEADER_BYTES, parse_header};
use beachdb_proto::inline::{self, InlineCommand};
use beachdb_proto::{LeaseRequest, Opcode, Request, Response, ScanRange, ScanRequest};
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

pub struct Frames {
    socket: BufReader<TcpStream>,
    mark: u64,
}

pub fn offers(op: &Op) -> bool {
    let has_line = super::text::line(Kind::Beachd, op, 0).is_some();
    has_line || matches!(op, Op::GetAtMark(_) | Op::Keys(_))
}

impl Frames {
    pub fn connect(system: &System) -> Result<Self> {
        let socket = TcpStream::connect(&system.endpoints[0])?;
        socket.set_nodelay(true)?;
        Ok(Self { socket: BufReader::new(socket), mark: system.mark })
    }

    pub fn pipe<'a>(mut self, ops: &[Op]) -> Result<Run<'a>> {
        let mut requests = Vec::new();
        for (id, op) in (0..).zip(ops) {
            self.encode(op, id, &mut requests)?;
        }
        let count = ops.len();
        Ok(Box::new(move || self.exchange_all(&requests, count)))
    }

    /// Appends the frame of an operation that has one request.
    fn encode(&self, op: &Op, id: u64, out: &mut Vec<u8>) -> Result<()> {
        let batch = op.batch();
        let request = match (op, &batch) {
            (_, Some(batch)) => {
                Request::Write { opcode: Opcode::Write, batch: BatchRef::parse(batch.as_bytes())? }
            }
            (Op::GetAtMark(key), _) => {
                Request::Get { key: key.as_bytes(), snapshot: SequenceNumber(self.mark) }
            }
            (Op::Grant(id), _) => {
                let ttl_ms = u64::from(TTL_SECONDS) * 1_000;
                Request::Lease(LeaseRequest::Grant { id: *id, ttl_ms })
            }
            // The other requests are those that the text protocol makes of its lines.
            _ => {
                let line = super::text::line(Kind::Beachd, op, self.mark).context("no request")?;
                let Ok(InlineCommand::Request(command)) = inline::parse(line.as_bytes()) else {
                    bail!("the text protocol refuses {line}");
                };
                return Ok(command.as_request().encode(out, id, 0)?);
            }
        };
        Ok(request.encode(out, id, 0)?)
    }

    fn exchange_all(&mut self, requests: &[u8], count: usize) -> Result<u64> {
        let socket = self.socket.get_ref().try_clone()?;
        pipe(&socket, requests, || (0..count).map(|_| Ok(items(&self.receive()?))).sum())
    }

    fn exchange(&mut self, request: &Request<'_>) -> Result<Response> {
        let mut frame = Vec::new();
        request.encode(&mut frame, 0, 0)?;
        self.socket.get_mut().write_all(&frame)?;
        self.receive()
    }

    fn receive(&mut self) -> Result<Response> {
        let mut head = [0; HEADER_BYTES];
        self.socket.read_exact(&mut head)?;
        let header = parse_header(&head);
        let mut body = vec![0; header.length as usize - HEADER_BYTES];
        self.socket.read_exact(&mut body)?;
        match Response::decode(&header, &Bytes::from(body))? {
            Response::Error(error) => bail!("{error:?}"),
            response => Ok(response),
        }
    }

    fn scan(&mut self, prefix: &str, keys_only: bool) -> Result<u64> {
        let first =
            ScanRequest { keys_only, ..ScanRequest::new(ScanRange::Prefix(prefix.as_bytes())) };
        let (mut count, mut snapshot, mut next) = (0, SequenceNumber::ZERO, Some(Vec::new()));
        while let Some(resume) = next {
            let request = Request::Scan(ScanRequest { resume: &resume, snapshot, ..first });
            let Response::Scan(page) = self.exchange(&request)? else { bail!("no page") };
            count += page.entries.len() as u64;
            (snapshot, next) = (page.snapshot, page.resume);
        }
        Ok(count)
    }

    fn replay(&mut self, prefix: &str, events: u64) -> Result<u64> {
        let (start, end) = (prefix.as_bytes(), &end_of(prefix));
        let (mut count, mut from) = (0, SequenceNumber(self.mark + 1));
        while count < events {
            let request = Request::Watch { from, wait_ms: 1_000, max_bytes: 0, start, end };
            let Response::Changes { changes, .. } = self.exchange(&request)? else {
                bail!("no changes")
            };
            count += changes.changes.len() as u64;
            from = changes.through.next();
        }
        Ok(count)
    }
}

impl Caller for Frames {
    fn call(&mut self, op: &Op) -> Result<u64> {
        let mut frames = Vec::new();
        match op {
            Op::Scan(prefix) => self.scan(prefix, false),
            Op::Keys(prefix) => self.scan(prefix, true),
            Op::Replay(prefix, events) => self.replay(prefix, *events),
            Op::Resume(keys) => {
                for (id, key) in (0..).zip(keys) {
                    self.encode(&Op::Resume(vec![key.clone()]), id, &mut frames)?;
                }
                self.exchange_all(&frames, keys.len())
            }
            _ => {
                self.encode(op, 0, &mut frames)?;
                self.socket.get_mut().write_all(&frames)?;
                Ok(items(&self.receive()?))
            }
        }
    }
}

fn items(response: &Response) -> u64 {
    let count = match response {
        Response::NotFound { .. } => 0,
        Response::Values(reply) => reply.values.iter().flatten().count(),
        Response::Scan(page) => page.entries.len(),
        Response::Changes { changes, .. } => changes.changes.len(),
        Response::Leases(reply) if reply.keys.is_empty() => reply.leases.len(),
        Response::Leases(reply) => reply.keys.len(),
        Response::Txn(result) => return txn_items(result),
        _ => 1,
    };
    count as u64
}

/// The count that a transaction has read, or whether it has succeeded.
pub fn txn_items(result: &beachdb_client::TxnResult) -> u64 {
    match result.ops.first() {
        Some(OpResult::Read { count: Some(count), .. }) => *count,
        _ => result.succeeded.into(),
    }
}
