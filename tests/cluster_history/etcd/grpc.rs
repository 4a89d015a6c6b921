//! A blocking gRPC client. It polls `h2` on the calling thread, and waits for the socket in
//! between.

use beachdb_etcd::messages::Message;
use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The flag for compression, and the length of a message.
const PREFIX_BYTES: usize = 5;
/// How long after a call's deadline the client waits for the server's error.
const GRACE: Duration = Duration::from_secs(1);

/// Why a call has no further message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The server ended the call with this code and message.
    Status(u8, String),
    /// The connection broke, or nothing arrived in time.
    Broken,
}

impl From<h2::Error> for Failure {
    fn from(_: h2::Error) -> Self {
        Self::Broken
    }
}

impl From<io::Error> for Failure {
    fn from(_: io::Error) -> Self {
        Self::Broken
    }
}

/// Reads never wait. Writes may, but requests are small.
struct Socket(TcpStream);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.set_nonblocking(true)?;
        let read = self.0.read(into.initialize_unfilled());
        self.0.set_nonblocking(false)?;
        match read {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
            read => Poll::Ready(read.map(|len| into.advance(len))),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Whether `h2` wants to be polled again without new bytes.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A connection to one node.
pub struct Connection {
    at: SocketAddr,
    socket: TcpStream,
    requests: SendRequest<Bytes>,
    /// `None`: it has ended.
    driver: Option<h2::client::Connection<Socket>>,
}

/// A call with any number of messages in both directions.
pub struct Stream {
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    body: Option<(HeaderMap, RecvStream)>,
    received: BytesMut,
}

impl Connection {
    pub fn open(at: SocketAddr) -> Result<Self, Failure> {
        let socket = TcpStream::connect(at)?;
        socket.set_nodelay(true)?;
        let handshake = pin!(h2::client::handshake(Socket(socket.try_clone()?)));
        let Poll::Ready(opened) = handshake.poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("the handshake only writes")
        };
        let (requests, driver) = opened?;
        Ok(Self { at, socket, requests, driver: Some(driver) })
    }

    /// Begins a call of a method such as `KV/Put`.
    pub fn begin(&mut self, method: &str, timeout: Option<Duration>) -> Result<Stream, Failure> {
        let mut head = http::Request::post(format!("http://{}/etcdserverpb.{method}", self.at))
            .header("content-type", "application/grpc");
        if let Some(timeout) = timeout {
            head = head.header("grpc-timeout", format!("{}m", timeout.as_millis()));
        }
        let (head, requests) = self.requests.send_request(head.body(()).expect("valid"), false)?;
        Ok(Stream { requests, head, body: None, received: BytesMut::new() })
    }

    /// A call with one request and one response.
    pub fn call<R: Message>(
        &mut self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<R, Failure> {
        let mut stream = self.begin(method, Some(timeout))?;
        stream.send(request, true)?;
        self.wait(timeout + GRACE, async {
            let response = stream.message().await?;
            match stream.message::<R>().await {
                Ok(_) => panic!("{method} has two responses"),
                Err(Failure::Status(0, _)) => Ok(response),
                Err(failure) => Err(failure),
            }
        })
    }

    /// Sends and receives until `work` is done.
    pub fn wait<T>(
        &mut self,
        timeout: Duration,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let (mut work, woken, begin) = (pin!(work), Arc::new(Woken::default()), Instant::now());
        let waker = Waker::from(Arc::clone(&woken));
        let context = &mut Context::from_waker(&waker);
        loop {
            self.driver.take_if(|driver| Pin::new(driver).poll(context).is_ready());
            if let Poll::Ready(result) = work.as_mut().poll(context) {
                return result;
            }
            let left = timeout.saturating_sub(begin.elapsed());
            if left.is_zero() || self.driver.is_none() {
                return Err(Failure::Broken);
            }
            if !woken.0.swap(false, Ordering::Relaxed) {
                self.socket.set_read_timeout(Some(left))?;
                // The next poll finds the bytes, the end, or the timeout.
                drop(self.socket.peek(&mut [0]));
            }
        }
    }
}

impl Stream {
    /// The message leaves in the next [`Connection::wait`].
    pub fn send(&mut self, message: &impl Message, is_last: bool) -> Result<(), Failure> {
        let bytes = message.encode_to_vec();
        let framed = [&[0][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat();
        Ok(self.requests.send_data(framed.into(), is_last)?)
    }

    /// The next message. After the last one, the error has the status of the call, even if that
    /// is 0.
    pub async fn message<M: Message>(&mut self) -> Result<M, Failure> {
        if self.body.is_none() {
            let (head, body) = (&mut self.head).await?.into_parts();
            self.body = Some((head.headers, body));
        }
        let (head, body) = self.body.as_mut().expect("it has arrived");
        loop {
            if let Some(&[_, a, b, c, d]) = self.received.first_chunk()
                && let len = u32::from_be_bytes([a, b, c, d]) as usize
                && self.received.len() >= PREFIX_BYTES + len
            {
                self.received.advance(PREFIX_BYTES);
                return Ok(M::decode(self.received.split_to(len)).expect("valid protobuf"));
            }
            let Some(chunk) = body.data().await.transpose()? else {
                // A response without messages may have its status in the head.
                return Err(status(body.trailers().await?.as_ref().unwrap_or(head)));
            };
            body.flow_control().release_capacity(chunk.len())?;
            self.received.extend_from_slice(&chunk);
        }
    }
}

fn status(headers: &HeaderMap) -> Failure {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let code = text("grpc-status").parse().expect("a call ends with a status");
    Failure::Status(code, text("grpc-message").to_owned())
}
