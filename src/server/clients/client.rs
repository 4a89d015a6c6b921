//! [`Client`]: a client connection with its socket, and the key that identifies it.

use crate::clients::caller::{Caller, Usage};
use crate::clients::connection::Connection;
use crate::clients::followed_replies::FollowedReplies;
use crate::net::transport::Transport;
use beachdb_base::Nanos;
use beachdb_env::net::Stream;
use slotmap::{Key, KeyData};
use std::io::{self, Read};
use std::net::SocketAddr;

/// The size of a read in a batch, or while the server holds much incomplete input.
pub const SMALL_READ_BYTES: usize = 4 << 10;
/// The kernel's memory for a socket, without its queues.
const SOCKET_BYTES: usize = 4 << 10;
/// The smallest limit on a queue of a socket.
pub const LEAST_QUEUE_BYTES: usize = 8 << 10;
/// The usual memory of a connection, and what TLS and HTTP/2 add to it under load.
const CONNECTION_BYTES: usize = 2 << 10;
const TLS_BYTES: usize = 22 << 10;
const HTTP2_BYTES: usize = 32 << 10;

/// Whether each of a connection's last two reads was large. One is not enough, because the rest of
/// a large request is a small read.
#[derive(Default)]
pub struct ReadSizes([bool; 2]);

impl ReadSizes {
    fn note(&mut self, bytes: usize) {
        self.0 = [self.0[1], bytes >= SMALL_READ_BYTES];
    }

    fn are_small(&self) -> bool {
        self.0 == [false; 2]
    }
}

slotmap::new_key_type! {
    /// Names a connection: slot and generation.
    pub(crate) struct ClientKey;
}

impl ClientKey {
    /// The node's connection number; above 2^32, where no other token is.
    pub fn number(self) -> u64 {
        self.data().as_ffi()
    }
    /// The token of its socket.
    pub fn token(self) -> usize {
        self.number() as usize
    }
    /// The key with this number. If no key has the number, the result names no connection.
    pub fn of(number: u64) -> Self {
        // slotmap turns any number into a valid key, and two numbers can give the same key.
        let key = Self::from(KeyData::from_ffi(number));
        if key.number() == number { key } else { Self::null() }
    }
}

/// A connection with its socket.
pub struct Client {
    pub socket: Transport,
    pub caller: Caller,
    pub usage: Usage,
    pub connection: Connection,
    /// The requests whose replies are in the connection's output.
    pub followed: FollowedReplies,
    /// Decides whether its next read may be part of a batch.
    pub read_sizes: ReadSizes,
    /// When it entered the queue `ready`, while it is in that queue.
    pub queued: Option<Nanos>,
    /// Whether it is in the queue `dirty`.
    pub dirty: bool,
    /// Its last turn only sent responses.
    pub skipped_read: bool,
    /// It was refused or evicted at the connection limit, and stays open only to receive the error.
    /// The node does not know it.
    pub refused: bool,
    /// When the sending side was closed. From then on, input is read and dropped.
    pub lingering: Option<Nanos>,
    /// The limit on its socket's receive queue. `None` if the kernel chooses the size.
    pub queue_limit: Option<usize>,
    /// The bytes that it has received. This number is halved every second.
    pub recent_bytes: usize,
    pub halved_at: Nanos,
    /// Its input, its output, and [`Client::buffer_bytes`], as counted in the loop's totals.
    pub counted_input: usize,
    pub counted_output: usize,
    pub counted_buffers: usize,
}

impl Client {
    pub fn new(now: Nanos, socket: Transport, address: SocketAddr, connection: Connection) -> Self {
        Self {
            socket,
            caller: Caller { address, user: None },
            usage: Usage::new(now),
            connection,
            followed: FollowedReplies::default(),
            read_sizes: ReadSizes::default(),
            queued: None,
            dirty: false,
            skipped_read: false,
            refused: false,
            lingering: None,
            queue_limit: None,
            recent_bytes: 0,
            halved_at: now,
            counted_input: 0,
            counted_output: 0,
            counted_buffers: 0,
        }
    }

    /// An estimate of its memory without its requests and replies. 0 if it is about to be closed.
    pub fn buffer_bytes(&self) -> usize {
        if self.refused {
            return 0;
        }
        let tls = if self.socket.is_tls() { TLS_BYTES } else { 0 };
        let http2 = if self.connection.is_http2() { HTTP2_BYTES } else { 0 };
        self.kernel_bytes() + CONNECTION_BYTES + tls + http2
    }

    /// The memory that the process keeps free for its socket. It never changes.
    pub fn kernel_bytes(&self) -> usize {
        SOCKET_BYTES + self.queue_limit.map_or(0, |_| LEAST_QUEUE_BYTES)
    }

    /// The kernel's memory for the queues of its socket. It takes a system call.
    pub fn queued_bytes(&self) -> usize {
        self.socket.socket().queued_bytes()
    }

    /// Whether its socket has more than the smallest receive queue.
    pub fn is_wide(&self) -> bool {
        self.queue_limit > Some(LEAST_QUEUE_BYTES)
    }

    /// One read. `None`: nothing there now.
    pub fn read(&mut self, scratch: &mut [u8]) -> io::Result<Option<usize>> {
        let read = self.socket.read(scratch);
        self.note_read(read, scratch.len())
    }

    /// The same for a read that is done, into a buffer of `capacity` bytes.
    pub fn note_read(
        &mut self,
        read: io::Result<usize>,
        capacity: usize,
    ) -> io::Result<Option<usize>> {
        if let Ok(bytes) = read {
            self.read_sizes.note(bytes);
        }
        self.socket.note_read(read, capacity)
    }

    /// The socket, if its turn begins with a read that a batch can do.
    pub fn for_small_read(&self) -> Option<&dyn Stream> {
        let reads_first =
            self.wants_read() && !self.connection.can_resume() && self.lingering.is_none();
        self.socket.plain().filter(|_| reads_first && self.read_sizes.are_small())
    }

    /// The socket and its output, if a batch can send that.
    pub fn for_small_write(&self) -> Option<(&dyn Stream, &[u8])> {
        self.socket.plain().zip(self.connection.output().as_slice())
    }

    /// When the connection was last active, if it has no work in progress.
    pub fn silent_since(&self) -> Option<Nanos> {
        let is_over = self.refused || self.lingering.is_some();
        let is_unsent = self.socket.is_unsent() && !self.socket.is_handshaking();
        let is_waiting = self.queued.is_some() || self.socket.awaits_step();
        let may_be_silent = !is_over && !is_unsent && !is_waiting;
        self.connection.idle_since().filter(|_| may_be_silent)
    }

    /// Whether the socket may have bytes that the connection or its handshake can take now.
    pub fn wants_read(&self) -> bool {
        self.socket.readable && (self.connection.wants_bytes() || self.socket.is_handshaking())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotmap::SlotMap;
    use std::collections::BTreeSet;

    /// slotmap promises only that `from_ffi` returns the key of an `as_ffi`.
    #[test]
    fn client_number_is_above_other_tokens_and_never_used_again() {
        let mut clients: SlotMap<ClientKey, u32> = SlotMap::with_key();
        let mut seen = BTreeSet::new();
        let kept: Vec<ClientKey> = (0..100).map(|n| clients.insert(n)).collect();
        for round in 0..10_000 {
            let key = clients.insert(round);
            let number = key.number();
            assert!(number >= 1 << 32, "{number:#x} may be the token of a listener or a peer");
            assert!(seen.insert(number), "{number:#x} had an earlier connection");
            assert_eq!((ClientKey::of(number), key.token() as u64), (key, number));
            assert_eq!(clients.get(ClientKey::of(number)), Some(&round));
            clients.remove(key);
            assert_eq!(clients.get(ClientKey::of(number)), None, "a late answer finds nobody");
        }
        for (n, key) in kept.iter().enumerate() {
            assert!(key.number() >= 1 << 32 && seen.insert(key.number()));
            assert_eq!(clients.get(ClientKey::of(key.number())), Some(&(n as u32)));
        }
        // Tokens that are no connection's.
        for token in [0, 1, 2, 3, 16, (1 << 32) - 1] {
            assert_eq!(clients.get(ClientKey::of(token)), None, "{token}");
        }
    }

    #[test]
    fn large_requests_are_read_alone_until_they_end() {
        let mut sizes = ReadSizes::default();
        let reads = [100, SMALL_READ_BYTES, 34, SMALL_READ_BYTES + 34, 100, 100];
        let next_is_batched = reads.map(|bytes| {
            sizes.note(bytes);
            sizes.are_small()
        });
        assert_eq!(next_is_batched, [true, false, false, false, false, true]);
    }
}
