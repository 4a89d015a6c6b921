//! [`Pump`]: the task that moves the bytes of one connection.

use super::runtime::Socket;
use super::wire::{Requests, Work};
use crate::core::attempt::WireError;
use crate::core::inbox::Inbox;
use beachdb_tls::{ClientTls, Session};
use bytes::{Buf, Bytes};
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::ReadBuf;

/// A socket, with its TLS session if it has one.
pub(super) struct Stream {
    socket: Box<dyn Socket>,
    tls: Option<Box<Session>>,
}

impl Stream {
    /// With `tls`, it performs the handshake with `endpoint`.
    pub async fn open(
        mut socket: Box<dyn Socket>,
        endpoint: &str,
        tls: Option<&ClientTls>,
    ) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self { socket, tls: None }) };
        let mut session = Box::new(tls.connect(endpoint).map_err(io::Error::other)?);
        let mut step = |context: &mut Context<'_>| match session
            .handshake(&mut Polled::new(&mut *socket, context))
        {
            Err(e) if e.kind() == ErrorKind::WouldBlock => Poll::Pending,
            result => Poll::Ready(result),
        };
        while !poll_fn(&mut step).await? {}
        Ok(Self { socket, tls: Some(session) })
    }
}

pub(super) struct Pump {
    requests: Arc<Requests>,
    stream: Stream,
    inbox: Inbox,
    /// The part of the current batch that the stream has not taken yet.
    output: Bytes,
    /// Other tasks have had a turn since a frame was queued.
    has_yielded: bool,
}

impl Pump {
    pub fn new(requests: Arc<Requests>, stream: Stream) -> Self {
        Self { requests, stream, inbox: Inbox::default(), output: Bytes::new(), has_yielded: false }
    }

    pub async fn run(mut self) {
        let cause = poll_fn(|context| self.step(context).err().map_or(Poll::Pending, Poll::Ready));
        let cause = cause.await;
        self.requests.fail(cause);
    }

    fn step(&mut self, context: &mut Context<'_>) -> Result<(), WireError> {
        self.receive(context)?;
        self.send(context).or_else(|cause| {
            // The server may have explained why it has closed the connection.
            self.receive(context).and(Err(cause))
        })
    }

    /// Delivers replies until the socket is empty.
    fn receive(&mut self, context: &mut Context<'_>) -> Result<(), WireError> {
        let Stream { socket, tls } = &mut self.stream;
        loop {
            let mut socket = Polled::new(&mut **socket, context);
            let filled = self.inbox.fill(|buffer| match tls {
                Some(tls) => tls.read(&mut socket, buffer),
                None => socket.read(buffer),
            });
            if socket.has_read {
                self.requests.note_arrival();
            }

            match filled.as_ref().map_err(io::Error::kind) {
                Ok(()) | Err(ErrorKind::Interrupted) => {}
                Err(ErrorKind::WouldBlock) => return Ok(()),
                Err(_) => return filled.map_err(|e| WireError::Io(format!("receive: {e}"))),
            }
            while let Some((id, response)) = self.inbox.take_reply()? {
                self.requests.deliver(id, response)?;
            }
        }
    }

    /// Sends frames until the queue is empty or the socket is full.
    fn send(&mut self, context: &mut Context<'_>) -> Result<(), WireError> {
        loop {
            let is_flushed = match self.flush(context) {
                Ok(()) => true,
                Err(e) if e.kind() == ErrorKind::WouldBlock => false,
                Err(e) => return Err(WireError::Io(format!("send: {e}"))),
            };
            match self.requests.work(context.waker()) {
                Work::Close => return Err(self.close(context)),
                Work::Send if is_flushed => {}
                Work::Send | Work::Nothing => return Ok(()),
            }

            // Other calls may be ready to run. Their frames then share this system call.
            if !std::mem::replace(&mut self.has_yielded, true) {
                context.waker().wake_by_ref();
                return Ok(());
            }
            self.has_yielded = false;
            self.output = self.requests.take_batch().into();
        }
    }

    fn flush(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Stream { socket, tls } = &mut self.stream;
        let mut socket = Polled::new(&mut **socket, context);
        while !self.output.is_empty() {
            let taken = match tls {
                Some(tls) => tls.write(&mut socket, &[IoSlice::new(&self.output)])?,
                None => socket.write(&self.output)?,
            };
            self.output.advance(taken);
        }
        // An empty slice would keep the memory of a large batch.
        self.output = Bytes::new();
        tls.as_mut().map_or(Ok(()), |tls| tls.flush(&mut socket))
    }

    /// Sends a close_notify if the socket takes it at once.
    fn close(&mut self, context: &mut Context<'_>) -> WireError {
        let Stream { socket, tls } = &mut self.stream;
        if let Some(tls) = tls
            && let Err(e) = tls.close(&mut Polled::new(&mut **socket, context))
        {
            log::trace!("tls: cannot send close_notify error={:?}", e.to_string());
        }
        WireError::Io("the client has closed the connection".into())
    }
}

/// Presents an async socket as a non-blocking one. After `WouldBlock`, the task is woken when the
/// socket is ready.
struct Polled<'a, 'w> {
    socket: Pin<&'a mut dyn Socket>,
    context: &'a mut Context<'w>,
    has_read: bool,
}

impl<'a, 'w> Polled<'a, 'w> {
    fn new(socket: &'a mut dyn Socket, context: &'a mut Context<'w>) -> Self {
        Self { socket: Pin::new(socket), context, has_read: false }
    }
}

fn without_waiting<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

impl Read for Polled<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut out = ReadBuf::new(out);
        without_waiting(self.socket.as_mut().poll_read(self.context, &mut out))?;
        self.has_read = true;
        Ok(out.filled().len())
    }
}

impl Write for Polled<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        without_waiting(self.socket.as_mut().poll_write_vectored(self.context, slices))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
