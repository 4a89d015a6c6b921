//! [`Wire`]: a client that sends exactly the bytes that a test asks for.

use crate::{PATIENCE, wait_for};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_proto::frame::{self, FrameHeader};
use beachdb_proto::{
    ErrorCode, Opcode, REPLY_BIT, Request, Response, ScanEntry, ScanRange, ScanRequest,
};
use bytes::Bytes;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

/// A client that says exactly what the test wants.
pub struct Wire {
    /// The socket, for tests that write bytes of their own.
    pub socket: TcpStream,
    next_id: u64,
    input: Vec<u8>,
}

/// A reply frame.
#[derive(Debug)]
pub struct Reply {
    /// Its header.
    pub header: FrameHeader,
    /// Its body, decoded; for a connection error too.
    pub response: Response,
}

impl Reply {
    /// The error's code; panics on success.
    pub fn error(&self) -> ErrorCode {
        match &self.response {
            Response::Error(error) => error.code,
            other => panic!("expected an error, got {other:?}"),
        }
    }

    /// Asserts that a write was acknowledged.
    pub fn written(&self) {
        assert!(matches!(self.response, Response::Written { .. }), "{:?}", self.response);
    }
}

/// A read that a signal does not end: a child that stops, or `SIGTERM` to the process group, may
/// interrupt it.
pub fn read_some(from: &mut impl Read, into: &mut [u8]) -> io::Result<usize> {
    loop {
        match from.read(into) {
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

impl Wire {
    /// Connects to the client port.
    pub fn connect(to: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(to)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        Ok(Self { socket, next_id: 0, input: Vec::new() })
    }

    /// Sends bytes as they are.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).expect("beachd reads");
    }

    /// Sends a request; returns its id.
    pub fn send(&mut self, request: &Request<'_>) -> io::Result<u64> {
        self.next_id += 1;
        self.socket.write_all(&frame_of(request, self.next_id))?;
        Ok(self.next_id)
    }

    /// The next reply; `None` at the end of the stream, an error when the connection was reset.
    pub fn receive(&mut self) -> io::Result<Option<Reply>> {
        loop {
            match frame::decode(&self.input, frame::CrcPolicy::Required) {
                Ok(frame::Decoded::Frame { header, body, consumed }) => {
                    let body = Bytes::copy_from_slice(body);
                    self.input.drain(..consumed);
                    let response = Response::decode(&header, &body).expect("a well-formed reply");
                    return Ok(Some(Reply { header, response }));
                }
                Ok(frame::Decoded::Incomplete { .. }) => {}
                Err(e) => panic!(
                    "beachd sent {e}: {}",
                    self.input[..self.input.len().min(100)].escape_ascii()
                ),
            }
            let mut chunk = [0; 64 << 10];
            let n = read_some(&mut self.socket, &mut chunk)?;
            if n == 0 {
                assert!(self.input.is_empty(), "the stream ended inside a reply");
                return Ok(None);
            }
            self.input.extend_from_slice(&chunk[..n]);
        }
    }

    /// The next reply, which must come.
    pub fn reply(&mut self) -> Reply {
        self.receive().expect("no reset").expect("a reply, not the end of the stream")
    }

    /// Asserts that the server closes the connection and says nothing more.
    pub fn assert_closed(&mut self) {
        match self.receive() {
            Ok(None) => {}
            Ok(Some(reply)) => panic!("expected the end of the stream, got {reply:?}"),
            Err(e) => assert_eq!(e.kind(), io::ErrorKind::ConnectionReset, "{e}"),
        }
    }

    /// One request, one reply.
    pub fn ask(&mut self, request: &Request<'_>) -> Reply {
        let id = self.send(request).expect("beachd reads");
        let reply = self.reply();
        assert_eq!(
            (reply.header.request_id, reply.header.opcode & REPLY_BIT),
            (id, REPLY_BIT),
            "{reply:?}"
        );
        reply
    }

    /// PUT.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Reply {
        let batch = batch_of(&[(key, value)]);
        self.ask(&Request::Write { opcode: Opcode::Put, batch: batch_ref(&batch) })
    }

    /// PUT, [patiently](Self::patiently).
    pub fn put_patiently(&mut self, key: &[u8], value: &[u8]) -> Reply {
        self.patiently(|wire| wire.put(key, value))
    }

    /// Asks again while it is answered `BUSY`: a slow disk may have to flush and compact first.
    pub fn patiently(&mut self, mut ask: impl FnMut(&mut Self) -> Reply) -> Reply {
        wait_for("a reply other than BUSY", || match ask(self) {
            Reply { response: Response::Error(e), .. } if e.code == ErrorCode::Busy => Err(e),
            reply => Ok(reply),
        })
    }

    /// DELETE.
    pub fn delete(&mut self, key: &[u8]) -> Reply {
        let mut batch = WriteBatch::new();
        batch.delete(key).expect("a short key");
        self.ask(&Request::Write { opcode: Opcode::Delete, batch: batch_ref(&batch) })
    }

    /// WRITE.
    pub fn write(&mut self, batch: &WriteBatch) -> Reply {
        self.ask(&Request::Write { opcode: Opcode::Write, batch: batch_ref(batch) })
    }

    /// REGISTER: the id of a new session.
    pub fn register(&mut self) -> u64 {
        match self.ask(&Request::Register).response {
            Response::Registered(session) => session.client_id,
            other => panic!("{other:?}"),
        }
    }

    /// GET: the value, if there is one.
    pub fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        match self.ask(&Request::Get { key, snapshot: SequenceNumber::ZERO }).response {
            Response::Value { value, .. } => Some(value.to_vec()),
            Response::NotFound { .. } => None,
            other => panic!("GET {}: {other:?}", key.escape_ascii()),
        }
    }

    /// Every entry of a range, page by page at one snapshot.
    pub fn scan(&mut self, range: ScanRange<'_>) -> Vec<ScanEntry> {
        let (mut found, mut resume, mut snapshot) = (Vec::new(), Vec::new(), SequenceNumber::ZERO);
        loop {
            let request = ScanRequest { resume: &resume, snapshot, ..ScanRequest::new(range) };
            let page = match self.ask(&Request::Scan(request)).response {
                Response::Scan(page) => page,
                other => panic!("not a page: {other:?}"),
            };
            snapshot = page.snapshot;
            found.extend(page.entries);
            match page.resume {
                Some(next) => resume = next,
                None => return found,
            }
        }
    }

    /// Everything there is.
    pub fn dump(&mut self) -> Vec<ScanEntry> {
        self.scan(ScanRange::Prefix(b""))
    }
}

/// A request as the bytes of its frame.
pub fn frame_of(request: &Request<'_>, id: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes, id, 0).expect("it fits");
    bytes
}

/// Puts the checksum of a frame right.
pub fn seal(frame: &mut [u8]) {
    let (head, body) = frame.split_first_chunk().expect("a header");
    let crc = frame::frame_crc(head, body);
    frame[20..24].copy_from_slice(&crc.to_be_bytes());
}

/// A batch of puts.
pub fn batch_of(pairs: &[(&[u8], &[u8])]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (key, value) in pairs {
        batch.put(key, value).expect("it fits");
    }
    batch
}

/// A batch as a request carries it.
pub fn batch_ref(batch: &WriteBatch) -> BatchRef<'_> {
    BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is a valid batch")
}

/// A text session: sends `input`, closes our end, returns everything that was answered.
pub fn netcat(to: SocketAddr, input: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(to).expect("the client port accepts");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    // Who is refused may be cut off before everything is said.
    drop(socket.write_all(input).and_then(|()| socket.shutdown(std::net::Shutdown::Write)));
    let mut output = Vec::new();
    // A reset after the last byte is the end, too.
    drop(socket.read_to_end(&mut output));
    output
}
