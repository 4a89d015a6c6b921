//! A blocking socket, with or without TLS. Every call has a time limit.

use super::left;
use beachdb_base::Nanos;
use beachdb_env::os::platform::check_timeout;
use beachdb_tls::{ClientTls, Session};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A TCP connection to a node, with its TLS session if it has one.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: TcpStream,
    tls: Option<Box<Session>>,
}

/// A writer with an overall deadline. The socket's own timeout applies to each system call, which
/// may send only a part of the bytes.
struct Until<'a> {
    stream: &'a TcpStream,
    limit: Nanos,
}

impl Write for Until<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let timeout = left(self.limit);
        if timeout.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        check_timeout(self.stream.set_write_timeout(Some(timeout)))?;
        self.stream.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Socket {
    /// Wraps a connection to `endpoint`. With `tls`, it performs the handshake, which must end by
    /// `limit`.
    pub fn open(
        mut stream: TcpStream,
        endpoint: &str,
        tls: Option<&ClientTls>,
        limit: Nanos,
    ) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self { stream, tls: None }) };
        tls.reload(&beachdb_env::os::OsDisk::new());
        let mut session = tls.connect(endpoint).map_err(io::Error::other)?;
        loop {
            let timeout = left(limit);
            if timeout.is_zero() {
                return Err(io::Error::new(ErrorKind::TimedOut, "the TLS handshake timed out"));
            }
            check_timeout(stream.set_read_timeout(Some(timeout)))?;
            check_timeout(stream.set_write_timeout(Some(timeout)))?;
            match session.handshake(&mut stream) {
                Ok(true) => return Ok(Self { stream, tls: Some(Box::new(session)) }),
                Ok(false) => {}
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Hands all of `bytes` to the kernel before `limit`, or fails. After a failure the end of
    /// `bytes` has not been sent, and the server cannot read it.
    pub fn send(&mut self, mut bytes: &[u8], limit: Nanos) -> io::Result<()> {
        let mut stream = Until { stream: &self.stream, limit };
        let Some(tls) = &mut self.tls else { return stream.write_all(bytes) };
        while !bytes.is_empty() {
            let taken = tls.write(&mut stream, &[IoSlice::new(bytes)])?;
            if tls.is_unsent() {
                return Err(ErrorKind::TimedOut.into());
            }
            bytes = &bytes[taken..];
        }
        Ok(())
    }

    /// Waits for bytes, and returns their number, or 0 if the server has closed the connection.
    /// `Interrupted` means that input arrived but has yielded no bytes yet. With a zero timeout, it
    /// returns the available bytes or `WouldBlock`.
    pub fn read(&mut self, out: &mut [u8], timeout: Duration) -> io::Result<usize> {
        let waits = !timeout.is_zero();
        if waits {
            check_timeout(self.stream.set_read_timeout(Some(timeout)))?;
        } else {
            self.stream.set_nonblocking(true)?;
        }
        let read = match &mut self.tls {
            None => self.stream.read(out),
            Some(tls) => tls.wait(&mut self.stream, out),
        };
        if !waits {
            self.stream.set_nonblocking(false)?;
        }
        read
    }

    /// Whether neither data nor a close has arrived since the last read.
    pub fn is_quiet(&self) -> bool {
        if self.stream.set_nonblocking(true).is_err() {
            return false;
        }
        let peeked = self.stream.peek(&mut [0]);
        let quiet = matches!(&peeked, Err(e) if e.kind() == ErrorKind::WouldBlock);
        quiet && self.stream.set_nonblocking(false).is_ok()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // The rest of a request that failed must not be sent now, because its error says that
        // the server cannot have it. In all other cases, this sends a close_notify, without waiting
        // for a peer that does not read.
        if let Some(tls) = self.tls.as_mut().filter(|tls| !tls.is_unsent())
            && let Err(e) =
                self.stream.set_nonblocking(true).and_then(|()| tls.close(&mut self.stream))
        {
            log::trace!("tls: cannot send close_notify error={:?}", e.to_string());
        }
    }
}

#[cfg(test)]
mod tests;
