//! [`DeferredHandshake`]: a gRPC connection to which the server has not sent its first frame.
//!
//! Go's library sends no call before that frame, and etcd's client uses its other endpoints
//! meanwhile. Other libraries might wait here instead of trying their next endpoint. They send
//! settings or calls at once, and any such byte ends the connection.

use super::{Http2, Transport};
use crate::SendBuffer;
use crate::{Calls, NodePort};
use beachdb_base::Nanos;

/// The preface of HTTP/2, and a SETTINGS frame without settings.
const GO_OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
/// GOAWAY without an error. It states that no stream was processed.
const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";

#[derive(Debug)]
pub(super) enum DeferredHandshake {
    /// This many bytes of [`GO_OPENING`] have arrived.
    Waiting(usize),
    /// The connection ends with a complete handshake, which resets the client's backoff.
    Leaving,
    Ended,
}

impl Transport for DeferredHandshake {
    fn feed(&mut self, bytes: &[u8]) {
        match self {
            Self::Waiting(len) if GO_OPENING[*len..].starts_with(bytes) => *len += bytes.len(),
            Self::Waiting(_) => *self = Self::Ended,
            Self::Leaving | Self::Ended => {}
        }
    }

    fn receive(&mut self, _: Nanos, _: &mut Calls, _: &dyn NodePort) {}

    fn send(&mut self, _: &mut Calls, output: &mut SendBuffer) {
        if matches!(self, Self::Leaving) {
            output.extend(&[SETTINGS, GOAWAY].concat());
            *self = Self::Ended;
        }
    }

    fn close(&mut self) {
        if matches!(self, Self::Waiting(_)) {
            *self = Self::Leaving;
        }
    }

    fn released(&self) -> Option<Http2> {
        let Self::Waiting(len) = self else { return None };
        let mut http2 = Http2::new();
        http2.feed(&GO_OPENING[..*len]);
        Some(http2)
    }

    fn is_runnable(&self) -> bool {
        matches!(self, Self::Leaving)
    }

    fn wants_bytes(&self) -> bool {
        matches!(self, Self::Waiting(_))
    }

    fn is_finished(&self) -> bool {
        matches!(self, Self::Ended)
    }

    fn input_bytes(&self) -> usize {
        0
    }
}
