//! [`Peer`]: whether the other end of an HTTP/2 connection is Go's gRPC library.
//!
//! A proxy forwards the user agent of its client, but does not retry a refused stream as that
//! client would. The first SETTINGS frame is the peer's own. General HTTP/2 libraries disable
//! server push there, whereas Go's gRPC sets at most its window and its limit for headers.

use super::frames::{FrameHead, HEAD_BYTES, PREFACE_BYTES};

const SETTING_BYTES: usize = 6;
/// The ids of `SETTINGS_INITIAL_WINDOW_SIZE` and `SETTINGS_MAX_HEADER_LIST_SIZE`.
const GO_SETTINGS: [[u8; 2]; 2] = [[0, 4], [0, 6]];
const OPENING_BYTES: usize = PREFACE_BYTES + HEAD_BYTES + GO_SETTINGS.len() * SETTING_BYTES;

/// The first bytes of a connection.
#[derive(Debug, Default)]
pub(super) struct Peer(Vec<u8>);

impl Peer {
    pub fn feed(&mut self, bytes: &[u8]) {
        self.0.extend(bytes.iter().take(OPENING_BYTES - self.0.len()));
    }

    /// `h2` accepts a call only after a valid preface and a SETTINGS frame.
    pub fn is_go(&self) -> bool {
        let frame = self.0.get(PREFACE_BYTES..).unwrap_or_default();
        let Some(head) = FrameHead::parse(frame) else { return false };
        let Some(settings) = frame[HEAD_BYTES..].get(..head.body_bytes) else { return false };
        settings.chunks(SETTING_BYTES).all(|it| GO_SETTINGS.iter().any(|id| it.starts_with(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::frames::frame;
    use super::*;

    fn is_go(ids: &[u8]) -> bool {
        let settings: Vec<u8> = ids.iter().flat_map(|id| [0, *id, 0, 0, 0, 0]).collect();
        let bytes = [vec![b'P'; PREFACE_BYTES], frame(4, 0, &settings), frame(8, 0, &[0; 4])];
        let mut peer = Peer::default();
        bytes.concat().chunks(5).for_each(|piece| peer.feed(piece));
        peer.is_go()
    }

    #[test]
    fn only_the_settings_of_go_count() {
        assert!(is_go(&[]) && is_go(&[4]) && is_go(&[4, 6]));
        assert!(!is_go(&[1, 2, 4]), "nginx");
        assert!(!is_go(&[2]) && !is_go(&[4, 2]) && !is_go(&[4, 6, 2]));
    }
}
