//! [`GrpcConnection`]: a client's connection to etcd's API, over real HTTP/2.

use super::Channel;
use beachdb_etcd::{Code, Status};
use bytes::{Buf, Bytes, BytesMut};
use h2::client::{Connection, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The flag for compression, and the length of a message.
const PREFIX_BYTES: usize = 5;

/// The window of the connection, and of each stream.
const WINDOW_BYTES: u32 = 1 << 20;

/// Why a call has no response.
#[derive(Debug, thiserror::Error)]
pub enum GrpcFailure {
    /// The server has ended the call with this message.
    #[error("{0}")]
    Status(String),
    /// The connection or the stream broke, so the outcome is unknown.
    #[error(transparent)]
    Broken(#[from] h2::Error),
}

/// The encoded response of a call.
type Outcome = Result<Bytes, GrpcFailure>;

/// Numbers the calls of a connection.
pub type CallId = u64;

/// The next thing that a call receives.
#[derive(Debug)]
pub enum Output {
    Message(Bytes),
    End(Status),
    /// The connection or the stream broke, so the outcome is unknown.
    Broken(h2::Error),
}

type Outputs = Rc<RefCell<Vec<(CallId, Output)>>>;

struct Call {
    sender: SendStream<Bytes>,
    receiver: Pin<Box<dyn Future<Output = ()>>>,
}

/// A connection with any number of calls.
pub struct GrpcConnection {
    channel: Rc<RefCell<Channel>>,
    requests: SendRequest<Bytes>,
    /// `None` after the end of the connection.
    driver: Option<Connection<Pipe>>,
    calls: BTreeMap<CallId, Call>,
    last_call: CallId,
    outputs: Outputs,
    /// The response of [`GrpcConnection::begin`], until its status arrives.
    response: Bytes,
    woken: Arc<Woken>,
}

impl GrpcConnection {
    pub fn new(channel: Channel) -> Self {
        Self::with_window(channel, WINDOW_BYTES)
    }

    /// The server may send this many unread bytes to each call.
    pub fn with_window(channel: Channel, bytes: u32) -> Self {
        let channel = Rc::new(RefCell::new(channel));
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(bytes).initial_connection_window_size(WINDOW_BYTES);
        // h2 would forget a reset stream by the real clock.
        builder.reset_stream_duration(std::time::Duration::MAX);
        let handshake = pin!(builder.handshake(Pipe(Rc::clone(&channel))));
        let Poll::Ready(Ok((requests, driver))) =
            handshake.poll(&mut Context::from_waker(Waker::noop()))
        else {
            unreachable!("the handshake only writes to a buffer")
        };
        Self {
            channel,
            requests,
            driver: Some(driver),
            calls: BTreeMap::new(),
            last_call: 0,
            outputs: Rc::default(),
            response: Bytes::new(),
            woken: Arc::default(),
        }
    }

    /// Whether it takes no further call.
    pub const fn is_closed(&self) -> bool {
        self.driver.is_none()
    }

    /// Opens a call of a method such as `KV/Put`. A method of another package needs its path.
    pub fn open(&mut self, method: &str, header: Option<(&str, &str)>) -> CallId {
        let package = if method.starts_with('/') { "" } else { "/etcdserverpb." };
        let mut head = http::Request::post(format!("http://beachdb{package}{method}"))
            .header("content-type", "application/grpc")
            .header("user-agent", "grpc-go/simulated")
            .header("client-api-version", "3.6");
        if let Some((name, value)) = header {
            head = head.header(name, value);
        }

        self.last_call += 1;
        let (id, outputs) = (self.last_call, Rc::clone(&self.outputs));
        let put = move |output| outputs.borrow_mut().push((id, output));
        match self.requests.clone().send_request(head.body(()).expect("it is valid"), false) {
            Ok((response, sender)) => {
                let receiver = Box::pin(async move {
                    // A draining server sends BeachDB's own goodbye if it has not yet received
                    // anything from the client.
                    let response = match response.await {
                        Ok(response) => response,
                        Err(error) => return put(Output::Broken(error)),
                    };
                    put(match receive(response, &put).await {
                        Ok(status) => Output::End(status),
                        Err(error)
                            if error.is_library()
                                && error.reason() != Some(h2::Reason::NO_ERROR) =>
                        {
                            Output::End(malformed(error))
                        }
                        Err(error) => Output::Broken(error),
                    });
                });
                self.calls.insert(id, Call { sender, receiver });
            }
            Err(error) => put(Output::Broken(error)),
        }
        id
    }

    /// Queues a message, which the next poll sends. The call's output reports any failure.
    pub fn send(&mut self, call: CallId, message: &[u8], is_last: bool) {
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        if let Some(call) = self.calls.get_mut(&call) {
            call.sender.send_data(body.into(), is_last).ok();
        }
    }

    /// Opens a call that has one request.
    pub fn call(&mut self, method: &str, header: Option<(&str, &str)>, request: &[u8]) -> CallId {
        let call = self.open(method, header);
        self.send(call, request, true);
        call
    }

    /// Sends and receives. Returns the new outputs of all calls.
    pub fn poll_all(&mut self) -> Vec<(CallId, Output)> {
        self.channel.borrow_mut().poll();

        // The calls and the connection wake each other until none can continue.
        let waker = Waker::from(Arc::clone(&self.woken));
        let context = &mut Context::from_waker(&waker);
        loop {
            self.driver.take_if(|driver| Pin::new(driver).poll(context).is_ready());
            self.calls.retain(|_, call| call.receiver.as_mut().poll(context).is_pending());
            if !self.woken.0.swap(false, Ordering::Relaxed) {
                break;
            }
        }

        self.channel.borrow_mut().poll_without_reading();
        self.outputs.take()
    }

    /// Begins the only call of the connection.
    pub fn begin(&mut self, method: &str, request: &impl prost::Message, timeout_ms: u32) {
        let timeout = format!("{timeout_ms}m");
        self.call(method, Some(("grpc-timeout", &timeout)), &request.encode_to_vec());
    }

    /// Sends and receives. Returns the outcome of that call when it has ended.
    pub fn poll(&mut self) -> Option<Outcome> {
        for (_, output) in self.poll_all() {
            match output {
                Output::Message(message) => self.response = message,
                Output::End(status) if status.code == Code::Ok => {
                    return Some(Ok(std::mem::take(&mut self.response)));
                }
                Output::End(status) => {
                    return Some(Err(GrpcFailure::Status(status.message.into())));
                }
                Output::Broken(error) => return Some(Err(error.into())),
            }
        }
        None
    }
}

async fn receive(
    response: http::Response<RecvStream>,
    put: &impl Fn(Output),
) -> Result<Status, h2::Error> {
    let (head, mut body) = response.into_parts();
    let mut received = BytesMut::new();
    while let Some(chunk) = body.data().await.transpose()? {
        body.flow_control().release_capacity(chunk.len())?;
        received.extend_from_slice(&chunk);
        while let Some(mut length) = received.get(1..PREFIX_BYTES)
            && let end = PREFIX_BYTES + length.get_u32() as usize
            && end <= received.len()
        {
            put(Output::Message(received.split_to(end).freeze().slice(PREFIX_BYTES..)));
        }
    }

    // A response without a message may have its status in the head.
    let trailers: HeaderMap = body.trailers().await?.unwrap_or(head.headers);
    let text = |name| trailers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    Ok(match text("grpc-status").parse() {
        Ok(0) if !received.is_empty() => malformed("its last message is incomplete"),
        Ok(number) => {
            Status { code: code_of(number), message: text("grpc-message").to_owned().into() }
        }
        Err(_) => malformed("it has no status"),
    })
}

/// A status that no rule accepts.
fn malformed(why: impl std::fmt::Display) -> Status {
    Status { code: Code::Unimplemented, message: format!("a malformed response: {why}").into() }
}

const fn code_of(number: u8) -> Code {
    match number {
        0 => Code::Ok,
        3 => Code::InvalidArgument,
        4 => Code::DeadlineExceeded,
        5 => Code::NotFound,
        7 => Code::PermissionDenied,
        8 => Code::ResourceExhausted,
        9 => Code::FailedPrecondition,
        11 => Code::OutOfRange,
        13 => Code::Internal,
        14 => Code::Unavailable,
        16 => Code::Unauthenticated,
        _ => Code::Unknown,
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

/// Gives `h2` the buffers of a channel.
struct Pipe(Rc<RefCell<Channel>>);

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut channel = self.0.borrow_mut();
        let len = into.remaining().min(channel.input.len());
        if len == 0 && !channel.is_closed() {
            return Poll::Pending;
        }
        into.put_slice(&channel.input.split_to(len));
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
