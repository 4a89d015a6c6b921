//! BeachDB's text protocol, and Valkey's inline commands.

use super::{Caller, Run, pipe};
use crate::op::{Op, TTL_SECONDS, end_of};
use crate::systems::{Kind, System};
use anyhow::{Result, ensure};
use beachdb_client::LeaseId;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

pub struct Text {
    socket: BufReader<TcpStream>,
    kind: Kind,
    mark: u64,
    /// The last line that was received.
    reply: String,
}

/// The first line of an operation. For [`Op::Resume`], it has a line for each key.
pub fn line(kind: Kind, op: &Op, mark: u64) -> Option<String> {
    let joined = |pairs: &[(String, String)], each: fn(&(String, String)) -> String| {
        pairs.iter().map(each).collect::<String>()
    };
    let from = mark + 1;
    let line = match (op, kind) {
        (Op::Put(key, value), _) => format!("SET {key} {value}"),
        (Op::Get(key), _) => format!("GET {key}"),
        (Op::Delete(key), _) => format!("DEL {key}"),
        (Op::MultiGet(keys), _) => format!("MGET {}", keys.join(" ")),
        (Op::Create(key, value), Kind::Valkey) => format!("SET {key} {value} NX"),
        (Op::Replace(key, value), Kind::Valkey) => format!("SET {key} {value} XX"),
        (Op::Batch(pairs, LeaseId::ZERO), Kind::Valkey) => {
            format!("MSET{}", joined(pairs, |(key, value)| format!(" {key} {value}")))
        }
        (_, Kind::Valkey) => return None,
        (Op::Create(key, value), _) => format!("PUT {key} {value} IFABSENT"),
        (Op::Replace(key, value), _) => format!("TXN if {key} exists; put {key} {value}"),
        (Op::Batch(pairs, LeaseId::ZERO), _) => {
            format!("TXN then {}", joined(pairs, |(key, value)| format!("put {key} {value};")))
        }
        (Op::PutLeased(key, value, id), _) => format!("PUT {key} {value} LEASE {}", id.0),
        (Op::DeletePrefix(prefix), _) => format!("DELRANGE {prefix} {}", end(prefix)),
        (Op::Page(prefix, limit), _) => format!("SCAN {prefix}* LIMIT {limit}"),
        (Op::Scan(prefix), _) => format!("SCAN {prefix}* LIMIT 10000"),
        (Op::Count(prefix), _) => format!("TXN scan {prefix}* limit 1 keys-only count"),
        (Op::Replay(prefix, _), _) => format!("WATCH {prefix}* FROM {from}"),
        (Op::Resume(keys), _) => {
            Vec::from_iter(keys.iter().map(|key| format!("WATCH {key} FROM {from}"))).join("\n")
        }
        (Op::Grant(LeaseId::ZERO), _) => format!("LEASE GRANT {TTL_SECONDS}"),
        (Op::Renew(id), _) => format!("LEASE RENEW {}", id.0),
        (Op::Revoke(id), _) => format!("LEASE REVOKE {}", id.0),
        (Op::LeaseKeys(id), _) => format!("LEASE GET {}", id.0),
        (Op::Leases, _) => "LEASE LIST".to_owned(),
        (Op::Status, _) => "STATUS".to_owned(),
        _ => return None,
    };
    Some(line + "\n")
}

fn end(prefix: &str) -> String {
    String::from_utf8(end_of(prefix)).expect("a prefix is ASCII")
}

impl Text {
    pub fn connect(system: &System) -> Result<Self> {
        let socket = TcpStream::connect(&system.endpoints[0])?;
        socket.set_nodelay(true)?;
        let socket = BufReader::new(socket);
        Ok(Self { socket, kind: system.kind, mark: system.mark, reply: String::new() })
    }

    pub fn pipe(mut self, ops: &[Op]) -> Result<Run<'_>> {
        let lines: String = ops.iter().map(|op| self.line(op)).collect();
        let socket = self.socket.get_ref().try_clone()?;
        Ok(Box::new(move || {
            pipe(&socket, lines.as_bytes(), || ops.iter().map(|op| self.receive(op)).sum())
        }))
    }

    fn line(&self, op: &Op) -> String {
        line(self.kind, op, self.mark).expect("the interface offers the operation")
    }

    fn exchange(&mut self, op: &Op, line: &str) -> Result<u64> {
        self.socket.get_mut().write_all(line.as_bytes())?;
        self.receive(op)
    }

    fn next_line(&mut self) -> Result<&str> {
        self.reply.clear();
        self.socket.read_line(&mut self.reply)?;
        let line = self.reply.trim();
        ensure!(
            !line.is_empty() && !line.starts_with(['-']) && !line.starts_with("ERR "),
            "{line}"
        );
        Ok(line)
    }

    /// Reads one reply, and returns its items.
    fn receive(&mut self, op: &Op) -> Result<u64> {
        if self.kind == Kind::Valkey {
            return self.receive_from_valkey();
        }
        let item = match op {
            Op::Put(..) | Op::Create(..) | Op::Delete(_) | Op::DeletePrefix(_) | Op::Revoke(_) => {
                return Ok(self.next_line()?.starts_with("OK").into());
            }
            Op::Get(_) => return Ok(self.next_line()?.starts_with("VALUE").into()),
            Op::Status => return Ok(self.next_line()?.starts_with('{').into()),
            Op::MultiGet(_) => "VALUE",
            Op::Page(..) | Op::Scan(_) => "ENTRY",
            Op::Replay(..) | Op::Resume(_) => "PUT",
            Op::LeaseKeys(_) => "KEY",
            Op::Grant(_) | Op::Renew(_) | Op::Leases => "LEASE",
            _ => "END then",
        };
        let mut items = 0;
        loop {
            let line = self.next_line()?;
            let is_last = line.starts_with("END");
            items += u64::from(line.starts_with(item));
            if let (Op::Count(_), Some(total)) = (op, self.field("total=")) {
                // The last line adds one.
                items += total.parse::<u64>()? - 1;
            }
            if is_last {
                return Ok(items);
            }
        }
    }

    fn receive_from_valkey(&mut self) -> Result<u64> {
        match self.next_line()?.split_at(1) {
            ("*", count) => (0..count.parse::<u64>()?).map(|_| self.receive_from_valkey()).sum(),
            ("$", "-1") | (":", "0") => Ok(0),
            ("$", _) => self.next_line().map(|_| 1),
            _ => Ok(1),
        }
    }

    /// The value of a `name=` in the last line.
    fn field(&self, name: &str) -> Option<&str> {
        self.reply.split_whitespace().find_map(|word| word.strip_prefix(name))
    }
}

impl Caller for Text {
    fn call(&mut self, op: &Op) -> Result<u64> {
        let line = self.line(op);
        if let Op::Resume(keys) = op {
            let socket = self.socket.get_ref().try_clone()?;
            return pipe(&socket, line.as_bytes(), || keys.iter().map(|_| self.receive(op)).sum());
        }

        let mut items = self.exchange(op, &line)?;
        loop {
            let next = match (op, self.field("more="), self.field("next=")) {
                (Op::Scan(prefix), Some(key), _) => {
                    format!("SCAN {key} {} LIMIT 10000\n", end(prefix))
                }
                (Op::Replay(prefix, events), _, Some(from)) if items < *events => {
                    format!("WATCH {prefix}* FROM {from}\n")
                }
                _ => return Ok(items),
            };
            items += self.exchange(op, &next)?;
        }
    }
}
