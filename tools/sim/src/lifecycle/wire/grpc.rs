//! [`GrpcConnection`]: a client's connection to etcd's API, over real HTTP/2.

use super::Channel;
use bytes::Bytes;
use h2::client::{Connection, SendRequest};
use http::HeaderMap;
use std::cell::RefCell;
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

/// A connection with at most one call at a time.
pub struct GrpcConnection {
    channel: Rc<RefCell<Channel>>,
    requests: SendRequest<Bytes>,
    /// `None` after the end of the connection.
    driver: Option<Connection<Pipe>>,
    call: Option<Pin<Box<dyn Future<Output = Outcome>>>>,
    woken: Arc<Woken>,
}

impl GrpcConnection {
    pub fn new(channel: Channel) -> Self {
        let channel = Rc::new(RefCell::new(channel));
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let handshake = pin!(builder.handshake(Pipe(Rc::clone(&channel))));
        let Poll::Ready(Ok((requests, driver))) =
            handshake.poll(&mut Context::from_waker(Waker::noop()))
        else {
            unreachable!("the handshake only writes to a buffer")
        };
        Self { channel, requests, driver: Some(driver), call: None, woken: Arc::default() }
    }

    /// Whether it takes no further call.
    pub const fn is_closed(&self) -> bool {
        self.driver.is_none()
    }

    /// Begins a call of a method such as `KV/Put`. The next poll sends it.
    pub fn begin(&mut self, method: &str, request: &impl prost::Message, timeout_ms: u32) {
        let head = http::Request::post(format!("http://beachdb/etcdserverpb.{method}"))
            .header("content-type", "application/grpc")
            .header("user-agent", "grpc-go/simulated")
            .header("grpc-timeout", format!("{timeout_ms}m"));
        let head = head.body(()).expect("the method is a valid path");
        let message = request.encode_to_vec();
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        self.call = Some(Box::pin(call(self.requests.clone(), head, body.into())));
    }

    /// Sends and receives. Returns the outcome of the call when it has ended.
    pub fn poll(&mut self) -> Option<Outcome> {
        self.channel.borrow_mut().poll();

        // The call and the connection wake each other until neither can continue.
        let waker = Waker::from(Arc::clone(&self.woken));
        let context = &mut Context::from_waker(&waker);
        let mut outcome = None;
        loop {
            self.driver.take_if(|driver| Pin::new(driver).poll(context).is_ready());
            if let Some(Poll::Ready(ended)) = self.call.as_mut().map(|it| it.as_mut().poll(context))
            {
                self.call = None;
                outcome = Some(ended);
            }
            if !self.woken.0.swap(false, Ordering::Relaxed) {
                break;
            }
        }

        self.channel.borrow_mut().poll_without_reading();
        outcome
    }
}

async fn call(mut requests: SendRequest<Bytes>, head: http::Request<()>, body: Bytes) -> Outcome {
    let (response, mut stream) = requests.send_request(head, false)?;
    stream.send_data(body, true)?;

    let (head, mut body) = response.await?.into_parts();
    let mut received = Vec::new();
    while let Some(chunk) = body.data().await.transpose()? {
        body.flow_control().release_capacity(chunk.len())?;
        received.extend_from_slice(&chunk);
    }

    // A response without a message may have its status in the head.
    let trailers: HeaderMap = body.trailers().await?.unwrap_or(head.headers);
    let text = |name| trailers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    if text("grpc-status") != "0" {
        return Err(GrpcFailure::Status(text("grpc-message").to_owned()));
    }
    Ok(Bytes::from(received).slice(PREFIX_BYTES..))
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
