//! [`WebSocket`]: one JSON call of etcd's API over a WebSocket (RFC 6455), as in etcd's gateway.
//!
//! The client's messages form the body of the call, and each response is one text message. The
//! connection ends with the call.
//!
//! `tungstenite` encodes and decodes the frame headers. Its message buffers are not used, because
//! their memory could not be counted. A payload is passed to the call as it arrives.

use crate::http_connection::write_head;
use crate::{CallId, Calls, Refusal};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, BytesMut};
use ring::digest;
use std::io::Cursor;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// The constant in the server's proof of the handshake (section 1.3).
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const MAX_CONTROL_BYTES: u64 = 125;
const BAD_HANDSHAKE: Refusal = Refusal {
    status: (400, "Bad Request"),
    body: "A WebSocket needs GET, Sec-WebSocket-Version: 13, and a Sec-WebSocket-Key.\n",
};

/// The head of a handshake, presented as that of the POST which it replaces.
pub(super) struct Handshake<'a, H>(&'a H);

impl<'a, H: crate::Head> Handshake<'a, H> {
    /// Returns `None` if the request does not ask for a WebSocket.
    pub fn of(head: &'a H) -> Option<Self> {
        head.header("upgrade")?.eq_ignore_ascii_case("websocket").then_some(Self(head))
    }

    /// The login token in the subprotocols `Bearer, TOKEN`.
    fn bearer(&self) -> Option<&'a str> {
        self.0.header("sec-websocket-protocol")?.strip_prefix("Bearer,").map(str::trim)
    }

    /// Some libraries send the server's address as their origin. No web page has this origin,
    /// because the port serves none. A name does not count, because DNS could have changed it.
    fn is_own_origin(&self, origin: &str) -> bool {
        let Some(("http" | "https", address)) = origin.split_once("://") else { return false };
        self.0.header("host") == Some(address) && crate::host_name(address).is_none()
    }

    /// Appends the response that opens the WebSocket.
    pub fn accept(&self, out: &mut Vec<u8>) -> Result<WebSocket, Refusal> {
        let head = self.0;
        let is_valid = head.method() == "GET" && head.header("sec-websocket-version") == Some("13");
        let key = head.header("sec-websocket-key").filter(|_| is_valid).ok_or(BAD_HANDSHAKE)?;
        let hash =
            digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, [key, GUID].concat().as_bytes());
        let fields = [
            ("Upgrade", "websocket"),
            ("Connection", "Upgrade"),
            ("Sec-WebSocket-Accept", &BASE64_STANDARD.encode(hash)),
            ("Sec-WebSocket-Protocol", self.bearer().map_or("", |_| "Bearer")),
        ];
        write_head(out, (101, "Switching Protocols"), &fields);
        Ok(WebSocket::default())
    }
}

impl<H: crate::Head> crate::Head for Handshake<'_, H> {
    fn method(&self) -> &str {
        "POST"
    }

    fn path(&self) -> &str {
        self.0.path()
    }

    fn header(&self, name: &str) -> Option<&str> {
        let cookie = || {
            let mut cookies = self.0.header("cookie")?.split(';');
            cookies.find_map(|cookie| cookie.trim().strip_prefix("token="))
        };
        match name {
            "origin" => self.0.header(name).filter(|origin| !self.is_own_origin(origin)),
            "authorization" => self.0.header(name).or_else(|| self.bearer()).or_else(cookie),
            _ => self.0.header(name),
        }
    }
}

/// The progress of the frames in both directions.
#[derive(Debug, Default)]
pub(super) struct WebSocket {
    /// The bytes that the current data frame still has, and the mask of the next four.
    left: u64,
    mask: [u8; 4],
    /// The last frame that was sent has not ended its message.
    is_continued: bool,
}

impl WebSocket {
    /// Takes the next part of a frame, and appends any reply to `out`. Returns `Ok(false)` if the
    /// part has not arrived yet, and an error if the connection must close.
    pub fn step(
        &mut self,
        input: &mut BytesMut,
        (calls, call): (&mut Calls, CallId),
        out: &mut Vec<u8>,
    ) -> Result<bool, CloseCode> {
        if self.left > 0 {
            let len = input.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
            if len > 0 {
                calls.receive(call, &self.unmask(input.split_to(len)), false);
                self.left -= len as u64;
            }
            return Ok(len > 0);
        }
        let mut cursor = Cursor::new(&input[..]);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| CloseCode::Protocol)?;
        let Some((header, len)) = parsed else { return Ok(false) };
        let used = cursor.position() as usize;
        let has_extension = header.rsv1 || header.rsv2 || header.rsv3;
        self.mask = header.mask.filter(|_| !has_extension).ok_or(CloseCode::Protocol)?;
        match header.opcode {
            // JSON delimits its messages itself, so the ends of the frames do not matter.
            OpCode::Data(_) => {
                input.advance(used);
                self.left = len;
            }
            _ if !header.is_final || len > MAX_CONTROL_BYTES => return Err(CloseCode::Protocol),
            _ if input.len() < used + len as usize => return Ok(false),
            OpCode::Control(Control::Close) => return Err(CloseCode::Normal),
            OpCode::Control(kind) => {
                input.advance(used);
                let payload = self.unmask(input.split_to(len as usize));
                if kind == Control::Ping {
                    write_frame(OpCode::Control(Control::Pong), true, &payload, out);
                }
            }
        }
        Ok(true)
    }

    fn unmask(&mut self, mut bytes: BytesMut) -> BytesMut {
        bytes.iter_mut().zip(self.mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        self.mask.rotate_left(bytes.len() % 4);
        bytes
    }

    /// Appends a part of the call's output, and returns whether the call has ended. A newline ends
    /// a response, and is not sent.
    pub fn send(&mut self, output: &crate::Output, out: &mut Vec<u8>) -> bool {
        let (bytes, is_last): (&[u8], _) = match output {
            crate::Output::Message(bytes) => (&bytes.joined(), false),
            crate::Output::Whole(_, bytes) => (bytes, true),
            crate::Output::End(_) => (&[], true),
        };
        let line = bytes.strip_suffix(b"\n");
        let is_final = line.is_some() || is_last;
        if self.is_continued || !bytes.is_empty() {
            let kind = if self.is_continued { Data::Continue } else { Data::Text };
            write_frame(OpCode::Data(kind), is_final, line.unwrap_or(bytes), out);
            self.is_continued = !is_final;
        }
        if is_last {
            write_close(CloseCode::Normal, out);
        }
        is_last
    }
}

/// Appends the last frame of a connection.
pub(super) fn write_close(code: CloseCode, out: &mut Vec<u8>) {
    write_frame(OpCode::Control(Control::Close), true, &u16::from(code).to_be_bytes(), out);
}

fn write_frame(opcode: OpCode, is_final: bool, payload: &[u8], out: &mut Vec<u8>) {
    let header = FrameHeader { is_final, opcode, ..FrameHeader::default() };
    header.format(payload.len() as u64, out).expect("a vector takes all bytes");
    out.extend_from_slice(payload);
}
