//! [`Channel`]: the calls of one HTTP/2 connection, without I/O.
//!
//! `h2` reads and writes two buffers, and the driver moves their bytes. No runtime is needed: the
//! channel polls the connection when bytes arrive or leave, and a call when `h2` has woken it.

use super::rpc::{self, Failure, Method};
use crate::clock;
use crate::target::Transport;
use bytes::{Buf, Bytes, BytesMut};
use h2::client::{Connection, SendRequest};
use http::Request;
use slotmap::{DefaultKey, SlotMap};
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A call in flight.
#[derive(Clone, Copy)]
pub(super) struct Call {
    /// The driver's id of the request.
    pub(super) id: u64,
    pub(super) method: Method,
    /// When it began, by [`clock::now`].
    pub(super) sent: u64,
}

/// A result of the received bytes.
pub(super) enum Event {
    /// A call has its response, or has failed.
    Ended(Call, Result<Bytes, Failure>),
    /// The server finishes the open calls, but accepts no new ones.
    Draining,
    /// The connection has ended for this reason.
    Closed(String),
}

/// An HTTP/2 connection with any number of unary calls.
pub struct Channel {
    /// An error is the reason why the connection has ended.
    connection: Result<Connection<Pipe>, String>,
    is_draining: bool,
    requests: SendRequest<Bytes>,
    /// The request head of each method.
    heads: [Request<()>; Method::ALL.len()],
    pipe: Pipe,
    output: Vec<u8>,
    tasks: SlotMap<DefaultKey, Task>,
    wake: mpsc::Sender<DefaultKey>,
    woken: mpsc::Receiver<DefaultKey>,
}

struct Task {
    call: Call,
    response: Pin<Box<dyn Future<Output = Result<Bytes, Failure>>>>,
    waker: Waker,
}

impl Channel {
    /// Begins a call. Its request is part of the next output.
    pub(super) fn call(&mut self, id: u64, method: Method, body: Bytes) {
        let call = Call { id, method, sent: clock::now() };
        let head = self.heads[method as usize].clone();
        let response = Box::pin(rpc::call(self.requests.clone(), head, body));
        self.tasks.insert_with_key(|key| {
            // `h2` learns the waker in the first poll.
            let waker = Waker::from(Arc::new(TaskWaker { key, wake: self.wake.clone() }));
            waker.wake_by_ref();
            Task { call, response, waker }
        });
    }

    /// Takes bytes from the server.
    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.pipe.0.borrow_mut().input.extend_from_slice(bytes);
        self.poll_connection();
    }

    /// The next result of the received bytes. `Closed` is the last one, and repeats.
    pub(super) fn next_event(&mut self) -> Option<Event> {
        while let Ok(key) = self.woken.try_recv() {
            let Some(task) = self.tasks.get_mut(key) else { continue };
            let context = &mut Context::from_waker(&task.waker);
            if let Poll::Ready(response) = task.response.as_mut().poll(context) {
                let call = task.call;
                self.tasks.remove(key);
                return Some(Event::Ended(call, response));
            }
        }

        if let Err(reason) = &self.connection {
            return Some(Event::Closed(reason.clone()));
        }
        let ready = self.requests.poll_ready(&mut Context::from_waker(Waker::noop()));
        if matches!(ready, Poll::Ready(Err(_))) && !self.is_draining {
            self.is_draining = true;
            return Some(Event::Draining);
        }
        None
    }

    fn poll_connection(&mut self) {
        let Ok(connection) = &mut self.connection else { return };
        match Pin::new(connection).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => {}
            Poll::Ready(Ok(())) => self.connection = Err("the server closed the connection".into()),
            Poll::Ready(Err(e)) => self.connection = Err(e.to_string()),
        }
    }
}

impl Transport for Channel {
    const ALPN: Option<&'static str> = Some("h2");

    fn open(endpoint: SocketAddr, has_tls: bool) -> Self {
        let pipe = Pipe::default();
        let handshake = pin!(rpc::connection_settings().handshake(pipe.clone()));
        let Poll::Ready(Ok((requests, connection))) =
            handshake.poll(&mut Context::from_waker(Waker::noop()))
        else {
            unreachable!("the handshake only writes to a buffer")
        };
        let (wake, woken) = mpsc::channel();
        Self {
            connection: Ok(connection),
            is_draining: false,
            requests,
            heads: Method::ALL.map(|method| rpc::head(endpoint, has_tls, method)),
            pipe,
            output: Vec::new(),
            tasks: SlotMap::new(),
            wake,
            woken,
        }
    }

    fn output(&mut self) -> &mut Vec<u8> {
        self.poll_connection();
        self.output.append(&mut self.pipe.0.borrow_mut().output);
        &mut self.output
    }
}

/// Queues its task for a poll.
struct TaskWaker {
    key: DefaultKey,
    wake: mpsc::Sender<DefaultKey>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        // This fails only after the channel was dropped with its tasks.
        self.wake.send(self.key).ok();
    }
}

/// The buffers that `h2` uses in place of a socket. The requests in flight bound their size.
#[derive(Clone, Default)]
struct Pipe(Rc<RefCell<Buffers>>);

#[derive(Default)]
struct Buffers {
    input: BytesMut,
    output: Vec<u8>,
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let input = &mut self.0.borrow_mut().input;
        if input.is_empty() {
            return Poll::Pending;
        }
        let len = into.remaining().min(input.len());
        into.put_slice(&input[..len]);
        input.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.borrow_mut().output.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
