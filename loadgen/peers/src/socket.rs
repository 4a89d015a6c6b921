//! A socket with or without TLS for tokio. The driver of `beach_loadgen` has the same for mio, also
//! with `beachdb_tls::Session`.

use beachdb_client::ClientTls;
use beachdb_tls::Session;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A TCP connection for tokio, with or without TLS.
#[derive(Debug)]
pub struct Socket {
    tcp: TcpStream,
    tls: Option<Box<Session>>,
}

/// The socket for the TLS session. An operation that must wait returns `WouldBlock`, and wakes the
/// task later.
struct Lent<'a, 'b> {
    tcp: &'a mut TcpStream,
    task: &'a mut Context<'b>,
}

impl Socket {
    /// Connects, including the TLS handshake.
    pub async fn connect(endpoint: SocketAddr, tls: Option<&ClientTls>) -> io::Result<Self> {
        let mut tcp = TcpStream::connect(endpoint).await?;
        tcp.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Self { tcp, tls: None }) };
        let mut tls = tls.connect(&endpoint.to_string()).map_err(io::Error::other)?;
        while !poll_fn(|task| later(tls.handshake(&mut Lent { tcp: &mut tcp, task }))).await? {}
        Ok(Self { tcp, tls: Some(Box::new(tls)) })
    }
}

/// Converts `WouldBlock` to `Pending`.
fn later<T>(done: io::Result<T>) -> Poll<io::Result<T>> {
    match done {
        Err(e) if e.kind() == ErrorKind::WouldBlock => Poll::Pending,
        done => Poll::Ready(done),
    }
}

/// Converts `Pending` to `WouldBlock`.
fn now<T>(polled: Poll<io::Result<T>>) -> io::Result<T> {
    match polled {
        Poll::Ready(done) => done,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

impl Read for Lent<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut out = ReadBuf::new(out);
        now(Pin::new(&mut self.tcp).poll_read(self.task, &mut out))?;
        Ok(out.filled().len())
    }
}

impl Write for Lent<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, bytes: &[IoSlice<'_>]) -> io::Result<usize> {
        now(Pin::new(&mut self.tcp).poll_write_vectored(self.task, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        now(Pin::new(&mut self.tcp).poll_flush(self.task))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { tcp, tls } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(tcp).poll_read(task, out) };
        loop {
            match tls.read(&mut Lent { tcp, task }, out.initialize_unfilled()) {
                Err(e) if e.kind() == ErrorKind::Interrupted => {} // there may be more
                done => return later(done.map(|n| out.advance(n))),
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(task, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { tcp, tls } = self.get_mut();
        match tls {
            None => Pin::new(tcp).poll_write_vectored(task, bytes),
            Some(tls) => later(tls.write(&mut Lent { tcp, task }, bytes)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { tcp, tls } = self.get_mut();
        match tls {
            None => Pin::new(tcp).poll_flush(task),
            Some(tls) => later(tls.flush(&mut Lent { tcp, task })),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { tcp, tls } = self.get_mut();
        let said = match tls {
            None => Ok(()),
            Some(tls) => tls.close(&mut Lent { tcp, task }),
        };
        match later(said) {
            Poll::Ready(Ok(())) => Pin::new(tcp).poll_shutdown(task),
            not_yet => not_yet,
        }
    }
}
