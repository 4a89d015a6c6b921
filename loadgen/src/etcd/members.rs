//! The calls before a run: the status of each endpoint, and the existing keys.

use super::calls;
use super::channel::{Channel, Event};
use super::rpc::{self, Failure, Method};
use crate::clock;
use crate::driver::{DriverOptions, Socket};
use crate::target::Transport;
use beachdb_etcd::messages::{RangeResponse, StatusResponse};
use bytes::Bytes;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long to wait for a member if the leader is already known.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait between two checks of the socket, the deadline, and ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The members that replied before the run.
#[derive(Debug)]
pub struct Members {
    by_id: BTreeMap<u64, SocketAddr>,
    leader: SocketAddr,
}

impl Members {
    /// Asks all endpoints. One of them must be the leader.
    pub fn discover(options: &DriverOptions) -> Result<Self, String> {
        let mut by_id = BTreeMap::new();
        let mut leader = None;
        let mut causes = Vec::new();
        for &endpoint in &options.endpoints {
            let timeout = if leader.is_some() { FOLLOWER_TIMEOUT } else { options.timeout };
            let status = match status(endpoint, options, timeout) {
                Ok(status) => status,
                Err(failure) => {
                    causes.push(describe(endpoint, failure));
                    continue;
                }
            };
            let id = status.header.unwrap_or_default().member_id;
            by_id.insert(id, endpoint);
            match status.leader {
                0 => causes.push(format!("{endpoint} has no leader")),
                named if named == id => leader = Some(endpoint),
                named => causes.push(format!("{endpoint} follows member {named:x}")),
            }
        }

        match leader {
            Some(leader) => Ok(Self { by_id, leader }),
            None if by_id.is_empty() => Err(unreachable_error(&causes)),
            None => Err(format!(
                "none of the endpoints is the leader (add all members to --endpoints, or use --spread): {}",
                causes.join("; ")
            )),
        }
    }

    /// The endpoint that led before the run.
    pub const fn leader(&self) -> SocketAddr {
        self.leader
    }

    /// The endpoint of the member with this id.
    pub fn endpoint(&self, id: u64) -> Option<SocketAddr> {
        self.by_id.get(&id).copied()
    }
}

/// Checks that an endpoint replies. Any response counts, because a proxy may not serve Status.
pub fn reach_any(options: &DriverOptions) -> Result<(), String> {
    let mut causes = Vec::new();
    for &endpoint in &options.endpoints {
        match status(endpoint, options, options.timeout) {
            Err(failure @ (Failure::Conn(_) | Failure::Timeout)) => {
                causes.push(describe(endpoint, failure));
            }
            _ => return Ok(()),
        }
    }
    Err(unreachable_error(&causes))
}

fn describe(endpoint: SocketAddr, failure: Failure) -> String {
    format!("requesting the status of {endpoint}: {}", failure.classify(Method::Status).1)
}

fn unreachable_error(causes: &[String]) -> String {
    format!("{}; check that etcd is running, and whether it needs TLS", causes.join("; "))
}

/// Reads at most `limit` entries of a range, at the first endpoint that replies.
pub fn scan(
    options: &DriverOptions,
    start: &[u8],
    end: &[u8],
    limit: u32,
) -> Result<Vec<(Bytes, Bytes)>, String> {
    let mut cause = String::new();
    for &endpoint in &options.endpoints {
        let request = calls::scan(start, end, limit);
        match call::<RangeResponse>(endpoint, options, options.timeout, Method::Range, request) {
            Ok(range) => return Ok(range.kvs.into_iter().map(|it| (it.key, it.value)).collect()),
            Err(failure) => cause = format!("{endpoint}: {}", failure.classify(Method::Range).1),
        }
    }
    Err(cause)
}

fn status(
    endpoint: SocketAddr,
    options: &DriverOptions,
    timeout: Duration,
) -> Result<StatusResponse, Failure> {
    call(endpoint, options, timeout, Method::Status, calls::status())
}

/// Makes one call over a new connection, and waits for the response.
fn call<R: prost::Message + Default>(
    endpoint: SocketAddr,
    options: &DriverOptions,
    timeout: Duration,
    method: Method,
    request: Bytes,
) -> Result<R, Failure> {
    let deadline = clock::now().saturating_add(timeout.as_nanos() as u64);
    let tcp = std::net::TcpStream::connect_timeout(&endpoint, timeout)?;
    tcp.set_nonblocking(true)?;
    tcp.set_nodelay(true)?;
    let tls = options.tls_for::<Channel>();
    let mut socket = Socket::new(TcpStream::from_std(tcp), endpoint, tls.as_ref())?;
    let mut poll = Poll::new()?;
    poll.registry().register(socket.tcp(), Token(0), Interest::READABLE)?;

    let mut channel = Channel::open(endpoint, tls.is_some());
    channel.call(0, method, request);
    let mut events = Events::with_capacity(1);
    let mut input = [0; 4096];
    while clock::now() < deadline {
        if options.stop.load(Ordering::Relaxed) {
            return Err(Failure::Conn("interrupted".into()));
        }

        let output = channel.output();
        if let Some(written) = unless_pending(socket.write(output))? {
            output.drain(..written);
        }
        unless_pending(socket.flush())?;

        match unless_pending(socket.read(&mut input))? {
            Some(0) => return Err(Failure::Conn("the server closed the connection".into())),
            Some(len) => channel.receive(&input[..len]),
            None => {
                unless_pending(poll.poll(&mut events, Some(POLL_INTERVAL)))?;
            }
        }

        // The end of the connection also ends the call.
        if let Some(Event::Ended(_, response)) = channel.next_event() {
            return rpc::unframed(response?).map_err(Failure::Proto);
        }
    }
    Err(Failure::Timeout)
}

/// `None` if the operation must be retried.
pub(crate) fn unless_pending<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
        result => result.map(Some),
    }
}
