//! The encryption of one connection. The caller passes the socket to each call.
//!
//! ```text
//!  read:   socket ─▶ one record at a time ─▶ plaintext ─▶ the caller's buffer
//!  write:  the caller's bytes ─▶ records, 64 KiB at most ─▶ socket, until it would block
//! ```
//!
//! Invariants:
//! - [`Session::may_have_more`] is false only when the socket was seen to be empty *and* no
//!   plaintext is left inside: a caller that waits for an edge then misses nothing.
//! - One [`Session::read`] takes about [`TLS_READ_BYTES`] from the socket at most, or does one step
//!   of a handshake. Even a sender of empty records therefore cannot block the caller.
//! - Nothing is encrypted until all earlier records are sent, so the session holds the bytes of at
//!   most one write.
//! - The end of the stream counts only if the other side sent `close_notify`. Any other end is an
//!   error, so that an attacker on the network cannot truncate the stream.
//!
//! [`Session::read`] is for a non-blocking socket that is reported by edges. [`Session::handshake`]
//! and [`Session::wait`] are for a blocking socket, whose timeouts appear as `WouldBlock`. After a
//! timeout, a handshake can continue on either kind of socket.

use super::names;
use super::refusal::{RefusedName, SessionError};
use beachdb_base::limits::{TLS_HANDSHAKE_COST_BYTES, TLS_READ_BYTES};
use rustls::{Connection, PeerIncompatible, ServerConfig, ServerConnection};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::sync::Arc;

/// rustls accepts no longer ClientHello.
const MAX_HELLO_BYTES: usize = 64 << 10;

/// The TLS state of one connection, with its buffers.
#[derive(Debug)]
pub struct Session {
    tls: Connection,
    more: bool,
    cost: usize,
    progress: bool,
    refused: RefusedName,
    /// A server has it until its first reply.
    fallback: Option<Fallback>,
}

/// A server uses P-384 for the key exchange only if its client offers nothing else.
///
/// rustls prefers P-384 whenever both sides have it, although clients send a key for X25519. That
/// costs a round trip, and several times the work. So a session begins without P-384. If it finds
/// no common group, a second connection with all groups reads the same ClientHello.
#[derive(Debug)]
struct Fallback {
    /// It has all groups.
    config: Arc<ServerConfig>,
    received: Vec<u8>,
}

impl Fallback {
    /// Replaces `tls` with a connection that has processed the received bytes.
    fn replace(self, tls: &mut Connection) -> Result<(), rustls::Error> {
        *tls = ServerConnection::new(self.config)?.into();
        let mut rest = &self.received[..];
        while !rest.is_empty() && matches!(tls.read_tls(&mut rest), Ok(1..)) {
            tls.process_new_packets()?;
        }
        Ok(())
    }
}

/// Reads a socket once. It notes whether the read was short, and keeps the bytes for a fallback.
struct Once<'a> {
    socket: &'a mut dyn Read,
    fallback: &'a mut Option<Fallback>,
    emptied: bool,
}

impl Read for Once<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let n = self.socket.read(out)?;
        self.emptied = n < out.len();
        if let Some(Fallback { received, .. }) = self.fallback
            && received.len() < MAX_HELLO_BYTES
        {
            received.extend_from_slice(&out[..n]);
        }
        Ok(n)
    }
}

impl Session {
    /// A server has a `fallback` configuration with all groups.
    pub(super) fn new(
        tls: Connection,
        refused: RefusedName,
        fallback: Option<Arc<ServerConfig>>,
    ) -> Self {
        let fallback = fallback.map(|config| Fallback { config, received: Vec::new() });
        Self { tls, more: true, cost: 0, progress: false, refused, fallback }
    }

    /// Returns the number of bytes, and whether the read was short.
    fn read_tls(&mut self, socket: &mut dyn Read) -> io::Result<(usize, bool)> {
        let mut once = Once { socket, fallback: &mut self.fallback, emptied: false };
        Ok((self.tls.read_tls(&mut once)?, once.emptied))
    }

    #[cfg(test)]
    pub(super) fn group(&self) -> Option<rustls::NamedGroup> {
        Some(self.tls.negotiated_key_exchange_group()?.name())
    }

    /// On a blocking socket: continues the handshake by at most one read, so that the caller can
    /// keep a deadline. Returns whether the handshake is complete.
    pub fn handshake<S: Read + Write>(&mut self, socket: &mut S) -> io::Result<bool> {
        self.flush(socket)?;
        if self.tls.is_handshaking() {
            if self.read_tls(socket)?.0 == 0 {
                return Err(self.cut());
            }
            self.process(socket)?;
            self.flush(socket)?;
        }
        Ok(!self.tls.is_handshaking())
    }

    /// On a blocking socket: copies the buffered plaintext to `out`, or the plaintext of one read.
    /// Returns 0 after the other side's `close_notify`. `Interrupted` means that the read brought
    /// no plaintext yet, and the caller may try again.
    pub fn wait<S: Read + Write>(&mut self, socket: &mut S, out: &mut [u8]) -> io::Result<usize> {
        if let Some(n) = self.plaintext(out)? {
            return Ok(n);
        }
        self.read_tls(socket)?;
        self.process(socket)?;
        self.plaintext(out)?.ok_or_else(|| ErrorKind::Interrupted.into())
    }

    /// Copies the available plaintext to `out`, within the work limit of one call, and continues
    /// the handshake. Returns 0 after the other side's `close_notify`. `WouldBlock` means that no
    /// plaintext is available. `Interrupted` means that the limit was reached without plaintext,
    /// and more may follow.
    pub fn read<S: Read + Write>(&mut self, socket: &mut S, out: &mut [u8]) -> io::Result<usize> {
        self.more = true;
        self.cost = 0;
        let mut filled = 0;
        let mut emptied = false;
        loop {
            match self.plaintext(&mut out[filled..]) {
                Ok(Some(0)) => return Ok(filled),
                Ok(Some(n)) => {
                    filled += n;
                    if filled == out.len() {
                        return Ok(filled);
                    }
                    continue;
                }
                Ok(None) => {}
                // The next call returns the same error.
                Err(_) if filled > 0 => return Ok(filled),
                Err(e) => return Err(e),
            }
            if emptied && filled > 0 {
                self.more = false;
                return Ok(filled);
            }
            if self.cost >= TLS_READ_BYTES {
                return if filled > 0 { Ok(filled) } else { Err(ErrorKind::Interrupted.into()) };
            }
            match self.read_tls(socket) {
                Ok((n, is_short)) => {
                    emptied = is_short;
                    self.cost += n;
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    self.more = false;
                    return if filled > 0 { Ok(filled) } else { Err(e) };
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(_) if filled > 0 => return Ok(filled),
                Err(e) => return Err(e),
            }
            self.process(socket)?;
        }
    }

    /// Copies the buffered plaintext. Returns 0 at the end of the stream, and `None` if more must
    /// be read from the socket.
    fn plaintext(&mut self, out: &mut [u8]) -> io::Result<Option<usize>> {
        match self.tls.reader().read(out) {
            Ok(n) => Ok(Some(n)),
            Err(e) if e.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(_) => Err(self.cut()),
        }
    }

    /// The error for a stream that ends without `close_notify`.
    fn cut(&self) -> io::Error {
        let what = if self.tls.is_handshaking() {
            "the other side closed the connection during the TLS handshake"
        } else {
            "the connection ended without a close_notify of TLS"
        };
        io::Error::new(ErrorKind::UnexpectedEof, what)
    }

    /// Processes the received records, and sends the replies that TLS itself requires.
    fn process<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        let greeted = !self.tls.is_handshaking();
        let mut done = self.tls.process_new_packets().map(drop);
        if let Some(fallback) = self.fallback.take_if(|_| done.is_err() || self.tls.wants_write())
            && done == Err(PeerIncompatible::NoKxGroupsInCommon.into())
        {
            done = fallback.replace(&mut self.tls);
        }

        // A reply or a result of the handshake shows that keys and certificates were processed.
        if !greeted && (done.is_err() || self.tls.wants_write() || !self.tls.is_handshaking()) {
            self.cost += TLS_HANDSHAKE_COST_BYTES;
        }
        if let Err(e) = done {
            // The other side receives the reason, if the socket takes it at once.
            let told = self.tls.write_tls(socket).is_ok();
            log::debug!("tls: a session failed told={told} error={:?}", e.to_string());
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                SessionError::new(&e, &self.refused),
            ));
        }
        self.push(socket)
    }

    /// Whether another read may return something without a new edge of the socket. It is meaningful
    /// only after a read.
    #[must_use]
    pub const fn may_have_more(&self) -> bool {
        self.more
    }

    /// What the last read cost, in bytes: those that it took from the socket, and
    /// [`TLS_HANDSHAKE_COST_BYTES`] for keys and certificates.
    #[must_use]
    pub const fn cost(&self) -> usize {
        self.cost
    }

    /// Accepts bytes for sending. Returns `WouldBlock` while earlier bytes are unsent, or while the
    /// handshake is incomplete.
    pub fn write<S: Write>(&mut self, socket: &mut S, bytes: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(socket)?;
        if self.tls.is_handshaking() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let taken = self.tls.writer().write_vectored(bytes)?;
        self.push(socket)?;
        Ok(taken)
    }

    /// Sends as many of the accepted bytes as the socket takes.
    pub fn push<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        match self.flush(socket) {
            Err(e) if e.kind() != ErrorKind::WouldBlock => Err(e),
            _ => Ok(()),
        }
    }

    /// Sends the accepted bytes. Returns `WouldBlock` if some are left.
    pub fn flush<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        while self.tls.wants_write() {
            match self.tls.write_tls(socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => self.progress = true,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Whether the socket has taken bytes since the last call.
    pub const fn take_progress(&mut self) -> bool {
        std::mem::replace(&mut self.progress, false)
    }

    /// Whether accepted bytes are still unsent.
    #[must_use]
    pub fn is_unsent(&self) -> bool {
        self.tls.wants_write()
    }

    /// Whether the handshake is incomplete.
    #[must_use]
    pub fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// The names that the certificate of the other side is for. None before the handshake is over,
    /// or when it showed no certificate.
    #[must_use]
    pub fn peer_names(&self) -> Vec<String> {
        self.peer_certificate().map(names::of).unwrap_or_default()
    }

    /// Whether the certificate of the other side is for this DNS name or IP address.
    #[must_use]
    pub fn peer_is_for(&self, host: &str) -> bool {
        self.peer_certificate().is_some_and(|certificate| names::is_for(certificate, host))
    }

    /// Whether the certificate of the other side has the same alternative names as the one with
    /// which `own` dials. Both may have none.
    #[must_use]
    pub fn peer_is_named_like(&self, own: &crate::ClientTls) -> bool {
        self.peer_certificate().is_some_and(|it| names::alternative(it) == own.alternative_names)
    }

    fn peer_certificate(&self) -> Option<&rustls::pki_types::CertificateDer<'_>> {
        self.tls.peer_certificates()?.first().filter(|_| !self.is_handshaking())
    }

    /// The common name in the certificate of the other side, after the handshake.
    #[must_use]
    pub fn peer_common_name(&self) -> Option<String> {
        names::common(self.peer_certificate()?)
    }

    /// Sends `close_notify`. After `WouldBlock`, the caller must call [`Session::flush`].
    pub fn close<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        self.tls.send_close_notify();
        self.flush(socket)
    }
}
