//! The encryption of one connection, over a socket that it is lent for each call.
//!
//! ```text
//!  read:   socket ─▶ at most one record ─▶ plaintext ─▶ the caller's buffer, until it is full, the socket is empty, or enough is done
//!  write:  the caller's bytes ─▶ records, 64 KiB at most ─▶ socket; what it does not take goes first the next time
//! ```
//!
//! Invariants:
//! - [`Session::may_have_more`] is false only when the socket was seen to be empty *and* no
//!   plaintext is left inside: a caller that waits for an edge then misses nothing.
//! - One [`Session::read`] takes about [`TLS_READ_BYTES`] from the socket, or does one step of a
//!   handshake, whatever waits there: also who sends records with nothing in them cannot keep the
//!   caller.
//! - Nothing is encrypted before all that was encrypted earlier has left, so that at most one
//!   write's worth is held.
//! - The end of the stream counts only if the other side sent `close_notify`. Any other end is an
//!   error, so that an attacker on the network cannot truncate the stream.
//!
//! [`Session::read`] is for a socket that does not block and is reported by edges. For one that
//! blocks there are [`Session::handshake`] and [`Session::wait`]; its timeouts are `WouldBlock`. A
//! handshake can go on after that on any socket.

use super::names;
use super::refusal::{RefusedName, SessionError};
use beachdb_base::limits::{TLS_HANDSHAKE_COST_BYTES, TLS_READ_BYTES};
use rustls::Connection;
use std::io::{self, ErrorKind, IoSlice, Read, Write};

/// See the module.
#[derive(Debug)]
pub struct Session {
    tls: Connection,
    more: bool,
    cost: usize,
    progress: bool,
    refused: RefusedName,
}

/// A socket that is asked once, and whether it had less than was asked for.
struct Once<'a, S> {
    socket: &'a mut S,
    emptied: bool,
}

impl<S: Read> Read for Once<'_, S> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let n = self.socket.read(out)?;
        self.emptied = n < out.len();
        Ok(n)
    }
}

impl Session {
    pub(super) const fn new(tls: Connection, refused: RefusedName) -> Self {
        Self { tls, more: true, cost: 0, progress: false, refused }
    }

    /// On a blocking socket: continues the handshake by at most one read, so that the caller can
    /// keep a deadline. Returns whether the handshake is complete.
    pub fn handshake<S: Read + Write>(&mut self, socket: &mut S) -> io::Result<bool> {
        self.flush(socket)?;
        if self.tls.is_handshaking() {
            if self.tls.read_tls(socket)? == 0 {
                return Err(self.cut());
            }
            self.process(socket)?;
            self.flush(socket)?;
        }
        Ok(!self.tls.is_handshaking())
    }

    /// On a socket that blocks: plaintext into `out`, what there is already or what one read
    /// brings. 0: the other side has said that it is done. `Interrupted`: that read brought none
    /// yet; ask again, if there is time.
    pub fn wait<S: Read + Write>(&mut self, socket: &mut S, out: &mut [u8]) -> io::Result<usize> {
        if let Some(n) = self.plaintext(out)? {
            return Ok(n);
        }
        self.tls.read_tls(socket)?;
        self.process(socket)?;
        self.plaintext(out)?.ok_or_else(|| ErrorKind::Interrupted.into())
    }

    /// Plaintext into `out`, as much as there is and fits, within the bound of one call. 0: the
    /// other side has said that it is done. `WouldBlock`: there is none now. `Interrupted`: enough
    /// was done for once, and it brought none; there may be more. The handshake goes on in here,
    /// too.
    pub fn read<S: Read + Write>(&mut self, socket: &mut S, out: &mut [u8]) -> io::Result<usize> {
        (self.more, self.cost) = (true, 0);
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
                // It says so again when it is asked again.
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
            let mut once = Once { socket, emptied: false };
            match self.tls.read_tls(&mut once) {
                Ok(n) => {
                    emptied = once.emptied;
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

    /// Plaintext that is inside; 0: that was all there will be; none: more must come from the
    /// socket.
    fn plaintext(&mut self, out: &mut [u8]) -> io::Result<Option<usize>> {
        match self.tls.reader().read(out) {
            Ok(n) => Ok(Some(n)),
            Err(e) if e.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(_) => Err(self.cut()),
        }
    }

    /// The end of the socket without one of TLS.
    fn cut(&self) -> io::Error {
        let what = if self.tls.is_handshaking() {
            "the other side closed the connection during the TLS handshake"
        } else {
            "the connection ended without a close_notify of TLS"
        };
        io::Error::new(ErrorKind::UnexpectedEof, what)
    }

    /// Works on what came in, and answers what TLS itself has to answer.
    fn process<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        let greeted = !self.tls.is_handshaking();
        let done = self.tls.process_new_packets();
        // Keys and certificates were at work when there is an answer, or an outcome.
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
        match self.flush(socket) {
            Err(e) if e.kind() != ErrorKind::WouldBlock => Err(e),
            _ => Ok(()),
        }
    }

    /// Whether another read may bring something without the socket having more to tell. Meaningful
    /// after a read.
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

    /// Takes bytes to send. `WouldBlock`: none, because what was taken earlier has not left, or the
    /// handshake is not over.
    pub fn write<S: Write>(&mut self, socket: &mut S, bytes: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(socket)?;
        if self.tls.is_handshaking() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let taken = self.tls.writer().write_vectored(bytes)?;
        match self.flush(socket) {
            Err(e) if e.kind() != ErrorKind::WouldBlock => Err(e),
            _ => Ok(taken),
        }
    }

    /// Sends what was taken; `WouldBlock` when something is left.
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

    /// Whether the socket has taken anything since this was asked last.
    pub const fn take_progress(&mut self) -> bool {
        std::mem::replace(&mut self.progress, false)
    }

    /// Whether something that was taken has not left.
    #[must_use]
    pub fn is_unsent(&self) -> bool {
        self.tls.wants_write()
    }

    /// Whether it is not known yet who is there.
    #[must_use]
    pub fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// The names that the certificate of the other side is for. None before the handshake is over,
    /// or when it showed no certificate.
    #[must_use]
    pub fn peer_names(&self) -> Vec<String> {
        match self.tls.peer_certificates() {
            Some([own, ..]) if !self.tls.is_handshaking() => names::of(own),
            _ => Vec::new(),
        }
    }

    /// Says that nothing more will be sent. `WouldBlock`: the socket has not taken that;
    /// [`Session::flush`] it.
    pub fn close<S: Write>(&mut self, socket: &mut S) -> io::Result<()> {
        self.tls.send_close_notify();
        self.flush(socket)
    }
}
