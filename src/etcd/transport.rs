//! [`EtcdPort`]: a connection on the client port that speaks etcd's API. It has no socket.
//!
//! ```text
//!  bytes ─▶ `http2` or `http1` ─▶ Calls ─▶ node
//!  bytes ◀─ `http2` or `http1` ◀─ Calls ◀─ replies
//! ```
//!
//! The transports know where requests and responses begin and end. [`Calls`] knows what they mean.
//!
//! Invariants:
//! - Work happens only in [`EtcdPort::drive`], so the loop's budgets apply. A reply only makes the
//!   connection runnable.
//! - [`EtcdPort::held_bytes`] and [`EtcdPort::unsent_bytes`] change only in methods that take
//!   `&mut self`, after which the loop counts them again.

mod authority;
mod deferred_handshake;
mod frames;
mod http1;
mod http2;
pub mod http_connection;
mod peer;
pub(crate) mod response_memory;
pub(crate) mod send_buffer;
mod websocket;

use crate::SendBuffer;
use crate::route::is_etcd_path;
use crate::{Api, AuditEvent, CallId, Calls, NodePort};
use beachdb_base::Nanos;
use beachdb_base::limits::CONNECTION_OUTPUT_SOFT_BYTES;
use beachdb_proto::Reply;
use deferred_handshake::DeferredHandshake;
use http1::Http1;
use http2::Http2;
use std::rc::Rc;

/// The most memory for a client that has not logged in. Its first call contains both its login and
/// its request.
const MAX_UNAUTHENTICATED_BYTES: usize = 2 << 20;
/// This many bytes of responses may wait for the client's flow control without a time limit, as
/// those of a slow watch do.
const MAX_BLOCKED_BYTES: usize = 1 << 20;

/// What `http1` and `http2` have in common.
trait Transport: std::fmt::Debug {
    /// Bytes of the client have arrived.
    fn feed(&mut self, bytes: &[u8]);
    /// Passes what has arrived to the calls.
    fn receive(&mut self, now: Nanos, calls: &mut Calls, node: &dyn NodePort);
    /// Appends what the calls have for the client.
    fn send(&mut self, calls: &mut Calls, output: &mut SendBuffer);
    /// Takes no further calls, and ends when the open ones have ended.
    fn close(&mut self);
    /// Asks the client to use another node. Calls that it has already sent are still served.
    fn wind_down(&mut self) {
        self.close();
    }
    /// The transport with which a [`DeferredHandshake`] continues.
    fn released(&self) -> Option<Http2> {
        None
    }
    /// Whether `receive` or `send` would do something without new bytes.
    fn is_runnable(&self) -> bool;
    /// Whether it would take more bytes.
    fn wants_bytes(&self) -> bool;
    /// Whether nothing more will be sent.
    fn is_finished(&self) -> bool;
    /// The streams and connections that it has ended for a protocol error since the last call.
    fn take_protocol_errors(&mut self) -> u64 {
        0
    }
    /// Bytes that it has received and not passed on.
    fn input_bytes(&self) -> usize;
    /// Bytes of responses that wait for the client's flow control.
    fn blocked_bytes(&self) -> usize {
        0
    }
    /// The part of them that belongs to RangeStream. Its client may pause between two messages, and
    /// never retries the call. Each such call holds at most one page.
    fn paused_list_bytes(&self) -> usize {
        0
    }
    /// Whether the client has taken some of these since the last call.
    fn take_progress(&mut self) -> bool {
        false
    }
    /// Ends their calls, and drops them.
    fn reset_blocked(&mut self, _calls: &mut Calls) {}
}

/// The transport and the open calls of one connection that uses etcd's API.
#[derive(Debug)]
pub struct EtcdPort {
    transport: Box<dyn Transport>,
    calls: Calls,
    is_http2: bool,
    is_winding_down: bool,
    held_bytes: usize,
    unsent_bytes: usize,
    /// Since when responses have waited for the client's flow control without progress.
    blocked_since: Option<Nanos>,
}

impl EtcdPort {
    /// Creates the port for a connection that begins with this HTTP request line. Returns `None` if
    /// the request does not belong to the API.
    pub fn of_request(first_bytes: &[u8], api: &Rc<Api>) -> Option<Self> {
        let mut words = first_bytes.splitn(3, |byte| *byte == b' ').map(std::str::from_utf8);
        let transport: Box<dyn Transport> = match (words.next()?.ok()?, words.next()?.ok()?) {
            ("PRI", "*") => Box::new(Http2::new()),
            (_, target) if is_etcd_path(target) => Box::new(Http1::new()),
            _ => return None,
        };
        let is_http2 = first_bytes.starts_with(b"PRI ");
        Some(Self {
            transport,
            calls: Calls::new(api),
            is_http2,
            is_winding_down: false,
            held_bytes: 0,
            unsent_bytes: 0,
            blocked_since: None,
        })
    }

    /// Withholds the first frame of a new HTTP/2 connection until [`EtcdPort::release`].
    pub fn hold(&mut self) {
        self.transport = Box::new(DeferredHandshake::Waiting(0));
    }

    /// Continues the handshake, because the node serves again.
    pub fn release(&mut self) {
        if let Some(http2) = self.transport.released() {
            self.transport = Box::new(http2);
        }
    }

    /// Only keeps `fresh` bytes, because the turn has no time for them.
    pub fn buffer(&mut self, fresh: &[u8]) {
        self.transport.feed(fresh);
        self.count_held_bytes();
    }

    /// Takes `fresh` bytes, which may be none, and does everything that can be done now.
    pub fn drive(
        &mut self,
        now: Nanos,
        fresh: &[u8],
        node: &mut impl NodePort,
        output: &mut SendBuffer,
    ) {
        self.transport.feed(fresh);
        if output.len() < CONNECTION_OUTPUT_SOFT_BYTES {
            self.calls.set_availability(node.availability());
            self.transport.receive(now, &mut self.calls, node);
        }
        if self.is_winding_down {
            self.calls.end_endless();
        }
        self.calls.poll(now, node);
        if self.calls.held_bytes() + self.transport.input_bytes() > MAX_UNAUTHENTICATED_BYTES
            && node.needs_login()
        {
            self.calls.note_valid_user(node);
            if node.needs_login() {
                node.audit(AuditEvent::TOO_LARGE);
                self.stop(output);
            }
        }
        self.transport.send(&mut self.calls, output);
        node.count_refusals(self.calls.take_refusals(), self.transport.take_protocol_errors());
        if self.transport.take_progress() {
            self.blocked_since = None;
        }
        let is_blocked = self.transport.blocked_bytes() > 0;
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or(now));
        self.count_held_bytes();
    }

    /// The reply to a request. The next [`EtcdPort::drive`] uses it.
    pub fn deliver(&mut self, request_id: u64, reply: Reply) {
        self.calls.deliver(request_id, reply);
        self.unsent_bytes = self.transport.blocked_bytes() + self.calls.reply_bytes();
    }

    /// The calls that hold a large incomplete request, each with its bytes.
    pub fn incomplete(&self) -> Vec<(CallId, usize)> {
        self.calls.incomplete()
    }

    /// Refuses one of them. The other calls continue.
    pub fn refuse_incomplete(&mut self, call: CallId) {
        self.calls.refuse_incomplete(call);
        self.count_held_bytes();
    }

    /// Cancels all calls after a disconnect, and tries to delete the keys of waiting Lock and
    /// Campaign calls.
    pub fn abandon(&mut self, now: Nanos, node: &mut impl NodePort) {
        self.calls.cancel_all();
        self.calls.poll(now, node);
        self.count_held_bytes();
    }

    fn count_held_bytes(&mut self) {
        let replies = self.calls.reply_bytes();
        self.held_bytes = self.transport.input_bytes() + self.calls.held_bytes() - replies;
        self.unsent_bytes = self.transport.blocked_bytes() + replies;
    }

    /// Time has passed.
    pub fn tick(&mut self, now: Nanos) {
        self.calls.expire(now);
        self.calls.tick();
    }

    /// The time by which a call needs a tick.
    pub fn tick_by(&self) -> Option<Nanos> {
        self.calls.tick_by()
    }

    /// The server is about to stop. Streams end, and the connection ends after its other calls.
    pub fn wind_down(&mut self) {
        self.is_winding_down = true;
        self.calls.wind_down();
        self.transport.wind_down();
    }

    /// Ends the streams of watches and renewals. A gRPC client opens them again at its next node.
    pub fn move_streams(&mut self) {
        self.calls.end_resumable();
    }

    /// Whether it still has calls; `None` unless it [winds down](EtcdPort::wind_down).
    pub fn has_last_calls(&self) -> Option<bool> {
        (self.is_winding_down && !self.is_finished()).then(|| self.calls.has_calls())
    }

    /// Ends all calls, and appends the last bytes for the client.
    pub fn stop(&mut self, output: &mut SendBuffer) {
        self.calls.stop();
        self.transport.close();
        self.transport.send(&mut self.calls, output);
    }

    /// Whether [`EtcdPort::drive`] has something to do without new bytes.
    pub fn is_runnable(&self) -> bool {
        self.calls.is_runnable() || self.transport.is_runnable()
    }

    /// Whether the socket must take some of `output` before more responses are written to it.
    pub const fn waits_for_socket(&self, output: &SendBuffer) -> bool {
        self.is_http2 && output.len() >= http2::WRITE_BYTES
    }

    /// Whether the client uses HTTP/2.
    pub const fn is_http2(&self) -> bool {
        self.is_http2
    }

    /// Whether more bytes from the socket are welcome.
    pub fn wants_bytes(&self) -> bool {
        self.transport.wants_bytes()
    }

    /// Whether nothing more will be sent.
    pub fn is_finished(&self) -> bool {
        self.transport.is_finished()
    }

    /// Whether a client that has closed its sending side still waits for a response. Only a client
    /// of HTTP/1.1 may.
    pub fn has_work(&self) -> bool {
        self.is_runnable() || self.calls.has_requests()
    }

    /// The number of its requests that the node has not answered.
    pub fn requests_in_flight(&self) -> usize {
        self.calls.requests_in_flight()
    }

    /// Whether the connection is in use, even if it is silent.
    pub fn is_busy(&self) -> bool {
        self.calls.is_busy()
    }

    /// Since when the client's flow control has stopped its responses.
    pub const fn blocked_since(&self) -> Option<Nanos> {
        self.blocked_since
    }

    /// Ends the calls of these responses. The other calls continue.
    pub fn reset_blocked(&mut self) {
        self.transport.reset_blocked(&mut self.calls);
        self.blocked_since = None;
        self.count_held_bytes();
    }

    /// Whether these responses are too large to wait without a time limit.
    pub fn blocks_much(&self) -> bool {
        self.transport.blocked_bytes() > MAX_BLOCKED_BYTES + self.transport.paused_list_bytes()
    }

    /// The memory of its requests and calls.
    pub const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// The memory of the responses that are not in the output yet.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }
}
