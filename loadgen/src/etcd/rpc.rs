//! One unary gRPC call over a shared HTTP/2 connection.
//!
//! ```text
//!   ──▶  HEADERS  :method POST, :path the method, content-type application/grpc, te trailers
//!   ──▶  DATA     the framed request, END_STREAM
//!   ◀──  HEADERS  :status 200
//!   ◀──  DATA     the framed response
//!   ◀──  HEADERS  grpc-status 0, END_STREAM
//! ```
//!
//! Calls have no `grpc-timeout`, because etcd would need a timer for each request. etcd's own
//! benchmark tool does not send it either.

use crate::stats::ErrorKind;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use http::{Request, StatusCode, Uri, Version};
use prost::Message;
use std::net::SocketAddr;

/// The prefix of a gRPC message: a flag for compression, and a length of four bytes.
const PREFIX_BYTES: usize = 5;
/// Largest accepted response. A scan with the largest values of a workload is smaller.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// Flow-control windows, large enough that they never delay a reply.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 64 << 20;
/// Most calls in flight until the server has announced its limit.
const FIRST_STREAMS: usize = 100;

/// gRPC status codes with a separate kind of error.
const DEADLINE_EXCEEDED: u32 = 4;
const RESOURCE_EXHAUSTED: u32 = 8;
const UNAVAILABLE: u32 = 14;

/// Why a call failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The connection or the stream broke.
    Conn(String),
    /// The reply was not gRPC, or did not match the call.
    Proto(String),
    /// etcd returned an error.
    Status {
        /// `grpc-status`.
        code: u32,
        /// `grpc-message`.
        message: String,
    },
    /// There was no reply in time.
    Timeout,
}

impl Failure {
    /// The kind of error for a call of this method, and a message.
    #[must_use]
    pub fn classify(self, method: Method) -> (ErrorKind, String) {
        let write = matches!(method, Method::Put | Method::Txn);
        match self {
            Self::Conn(message) => (ErrorKind::Conn, message),
            Self::Proto(message) => (ErrorKind::Proto, message),
            Self::Timeout => {
                let kind = if write { ErrorKind::Unknown } else { ErrorKind::Deadline };
                (kind, "no reply within the timeout".into())
            }
            Self::Status { code, message } => {
                let kind = match code {
                    DEADLINE_EXCEEDED if !write => ErrorKind::Deadline,
                    // "etcdserver: request timed out", "etcdserver: leader changed": the put may be
                    // in the log.
                    DEADLINE_EXCEEDED | UNAVAILABLE if write => ErrorKind::Unknown,
                    RESOURCE_EXHAUSTED if message.contains("too many requests") => ErrorKind::Busy,
                    _ => ErrorKind::Refused,
                };
                (kind, format!("gRPC status {code}: {message}"))
            }
        }
    }
}

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Self {
        Self::Conn(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Conn(error.to_string())
    }
}

/// The settings of every connection.
#[must_use]
pub fn connection_settings() -> h2::client::Builder {
    let mut builder = h2::client::Builder::new();
    builder
        .enable_push(false)
        .initial_max_send_streams(FIRST_STREAMS)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    builder
}

/// The head of every request for `method` to `server`; cloned for each.
#[must_use]
pub fn head(server: SocketAddr, has_tls: bool, method: Method) -> Request<()> {
    let scheme = if has_tls { "https" } else { "http" };
    let uri =
        Uri::builder().scheme(scheme).authority(server.to_string()).path_and_query(method.path());
    let mut request = Request::new(());
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = uri.build().expect("an address and a constant path are a URI");
    let headers = request.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(TE, HeaderValue::from_static("trailers"));
    request
}

/// The body that contains `message`.
#[must_use]
pub fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut body = Vec::with_capacity(PREFIX_BYTES + length);
    body.put_u8(0);
    body.put_u32(length.try_into().expect("keys and values within the workload's limits"));
    message.encode(&mut body).expect("a vector grows as needed");
    body.into()
}

/// Decodes a body, which must contain exactly one uncompressed message.
pub fn unframed<M: Message + Default>(mut body: Bytes) -> Result<M, String> {
    if body.len() < PREFIX_BYTES {
        return Err(format!("a gRPC body of {} bytes, less than a message's prefix", body.len()));
    }
    if body.get_u8() != 0 {
        return Err("a compressed gRPC message, although compression was not requested".into());
    }
    let length = body.get_u32() as usize;
    if length != body.len() {
        return Err(format!("a gRPC message of {length} bytes in {} bytes", body.len()));
    }
    M::decode(body).map_err(|e| e.to_string())
}

/// Queues one request immediately. The future returns the body of the whole response.
pub fn call(
    mut connection: SendRequest<Bytes>,
    head: Request<()>,
    body: Bytes,
) -> impl Future<Output = Result<Bytes, Failure>> {
    let sent = connection.send_request(head, false).and_then(|(response, mut stream)| {
        stream.send_data(body, true)?;
        Ok(response)
    });
    async move { read_body(sent?).await }
}

async fn read_body(response: ResponseFuture) -> Result<Bytes, Failure> {
    let (head, mut incoming) = response.await?.into_parts();
    if head.status != StatusCode::OK {
        return Err(Failure::Proto(format!("HTTP status {}", head.status)));
    }
    let mut whole = Bytes::new();
    while let Some(chunk) = incoming.data().await {
        let chunk = chunk?;
        incoming.flow_control().release_capacity(chunk.len())?;
        whole = joined(whole, chunk)?;
    }
    match incoming.trailers().await? {
        Some(trailers) => check_status(&trailers)?,
        None => check_status(&head.headers)?, // a response without a body has its status in its only headers
    }
    Ok(whole)
}

/// Responses are a single DATA frame but for large ones.
fn joined(whole: Bytes, chunk: Bytes) -> Result<Bytes, Failure> {
    if whole.is_empty() {
        return Ok(chunk);
    }
    if whole.len() + chunk.len() > MAX_RESPONSE_BYTES {
        return Err(Failure::Proto(format!("a response of more than {MAX_RESPONSE_BYTES} bytes")));
    }
    let mut both = BytesMut::from(whole);
    both.extend_from_slice(&chunk);
    Ok(both.freeze())
}

/// `grpc-status` 0, or what it says instead.
fn check_status(headers: &HeaderMap) -> Result<(), Failure> {
    let text = |name| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
    match text("grpc-status").parse() {
        Ok(0) => Ok(()),
        Ok(code) => Err(Failure::Status { code, message: text("grpc-message").into() }),
        Err(_) => Err(Failure::Proto("a response without a grpc-status".into())),
    }
}

/// A method of etcd's API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    Put,
    Range,
    Txn,
    Status,
}

impl Method {
    /// All methods, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Put, Self::Range, Self::Txn, Self::Status];

    pub const fn path(self) -> &'static str {
        match self {
            Self::Put => "/etcdserverpb.KV/Put",
            Self::Range => "/etcdserverpb.KV/Range",
            Self::Txn => "/etcdserverpb.KV/Txn",
            Self::Status => "/etcdserverpb.Maintenance/Status",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_that_may_be_in_the_log_is_unknown_and_a_refusal_is_not() {
        let kind = |code, message: &str, op| {
            Failure::Status { code, message: message.into() }.classify(op).0
        };
        let put = Method::Put;
        let get = Method::Range;
        assert_eq!(kind(14, "etcdserver: request timed out", put), ErrorKind::Unknown);
        assert_eq!(kind(14, "etcdserver: request timed out", get), ErrorKind::Refused);
        assert_eq!(kind(4, "context deadline exceeded", put), ErrorKind::Unknown);
        assert_eq!(kind(4, "context deadline exceeded", get), ErrorKind::Deadline);
        assert_eq!(kind(8, "etcdserver: too many requests", put), ErrorKind::Busy);
        assert_eq!(kind(8, "etcdserver: mvcc: database space exceeded", put), ErrorKind::Refused);
        assert_eq!(kind(12, "unknown service", get), ErrorKind::Refused);
        assert_eq!(Failure::Timeout.classify(put).0, ErrorKind::Unknown);
        assert_eq!(Failure::Timeout.classify(get).0, ErrorKind::Deadline);
    }

    #[test]
    fn the_head_is_what_grpc_over_http_2_asks_for() {
        let server = "127.0.0.1:2379".parse().unwrap();
        let uri = |has_tls| head(server, has_tls, Method::Put).uri().to_string();
        assert_eq!(uri(true), "https://127.0.0.1:2379/etcdserverpb.KV/Put");
        let head = head(server, false, Method::Put);
        assert_eq!(head.uri().to_string(), "http://127.0.0.1:2379/etcdserverpb.KV/Put");
        assert_eq!(head.method(), "POST");
        assert_eq!(head.headers()["content-type"], "application/grpc");
        assert_eq!(head.headers()["te"], "trailers");
    }
}
