//! [`AuthorityFilter`]: lets `h2` accept any `:authority`, as etcd does.
//!
//! gRPC's libraries send their target as the authority, which is often no host: `a:2379,b:2379`,
//! the path of a socket, or `#initially=[localhost:2379]`. `h2` resets such a stream, and has no
//! option to accept it. gRPC does not need this header, so the filter replaces an invalid value
//! before `h2` sees it. All other bytes pass unchanged.

mod hpack;

use super::frames::{
    CONTINUATION, END_HEADERS, END_STREAM, FrameHead, HEAD_BYTES, HEADERS, MAX_BODY_BYTES, PADDED,
    PREFACE_BYTES, PRIORITY,
};
use bytes::BytesMut;
use hpack::HeaderBlocks;
use std::borrow::Cow;

const PRIORITY_BYTES: usize = 5;
/// `h2` closes the connection before a header block has this many frames.
const MAX_BLOCK_FRAMES: usize = 8;

/// Follows the HTTP/2 frames of a client, and repairs their header blocks.
#[derive(Debug)]
pub(super) struct AuthorityFilter {
    /// The bytes up to the next frame.
    to_pass: usize,
    /// An incomplete frame head or header block.
    held: Vec<u8>,
    blocks: HeaderBlocks,
}

/// Why the bytes do not begin with a header block.
enum NoBlock {
    Incomplete,
    /// The frame has a different kind, or `h2` will refuse it.
    Other,
}

impl Default for AuthorityFilter {
    fn default() -> Self {
        Self { to_pass: PREFACE_BYTES, held: Vec::new(), blocks: HeaderBlocks::default() }
    }
}

impl AuthorityFilter {
    pub const fn held_bytes(&self) -> usize {
        self.held.len()
    }

    /// Takes the next bytes of the client, and appends those that are ready to `out`.
    pub fn filter(&mut self, fresh: &[u8], out: &mut BytesMut) {
        if self.held.is_empty() {
            let taken = self.pass_frames(fresh, out);
            self.held = fresh[taken..].to_vec();
            return;
        }

        let mut held = std::mem::take(&mut self.held);
        held.extend_from_slice(fresh);
        let taken = self.pass_frames(&held, out);
        self.held = if taken == 0 { held } else { held[taken..].to_vec() };
    }

    /// Returns the number of bytes that it has taken.
    fn pass_frames(&mut self, bytes: &[u8], out: &mut BytesMut) -> usize {
        let (mut copied, mut at) = (0, 0);
        loop {
            let passed = self.to_pass.min(bytes.len() - at);
            at += passed;
            self.to_pass -= passed;

            let Some(head) = FrameHead::parse(&bytes[at..]) else { break };
            match header_block(head, &bytes[at..]) {
                Err(NoBlock::Incomplete) => break,
                Err(NoBlock::Other) => self.to_pass = HEAD_BYTES + head.body_bytes,
                Ok((block, frame_bytes)) => {
                    if let Some(repaired) = self.blocks.repair(&block) {
                        out.extend_from_slice(&bytes[copied..at]);
                        write_block(head, &repaired, out);
                        copied = at + frame_bytes;
                    }
                    at += frame_bytes;
                }
            }
        }
        out.extend_from_slice(&bytes[copied..at]);
        at
    }
}

/// The header block with which `bytes` begin, and the length of its frames.
fn header_block(first: FrameHead, bytes: &[u8]) -> Result<(Cow<'_, [u8]>, usize), NoBlock> {
    let mut parts: [&[u8]; MAX_BLOCK_FRAMES] = Default::default();
    let mut at = 0;
    for n in 0..MAX_BLOCK_FRAMES {
        let head = FrameHead::parse(&bytes[at..]).ok_or(NoBlock::Incomplete)?;
        let kind = if n == 0 { HEADERS } else { CONTINUATION };
        if head.kind != kind || head.stream != first.stream || head.body_bytes > MAX_BODY_BYTES {
            break;
        }
        parts[n] = bytes[at + HEAD_BYTES..].get(..head.body_bytes).ok_or(NoBlock::Incomplete)?;
        at += HEAD_BYTES + head.body_bytes;

        if head.flags & END_HEADERS != 0 {
            parts[0] = fragment(first.flags, parts[0]).ok_or(NoBlock::Other)?;
            return Ok((if n == 0 { parts[0].into() } else { parts.concat().into() }, at));
        }
    }
    Err(NoBlock::Other)
}

/// The body of a HEADERS frame without its padding and priority, which `h2` ignores.
fn fragment(flags: u8, mut body: &[u8]) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let padding = usize::from(*body.split_off_first()?);
        body = &body[..body.len().checked_sub(padding)?];
    }
    if flags & PRIORITY != 0 { body.get(PRIORITY_BYTES..) } else { Some(body) }
}

fn write_block(first: FrameHead, block: &[u8], out: &mut BytesMut) {
    let mut head = FrameHead { flags: first.flags & END_STREAM, ..first };
    let mut parts = block.chunks(MAX_BODY_BYTES).peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            head.flags |= END_HEADERS;
        }
        out.extend_from_slice(&FrameHead { body_bytes: part.len(), ..head }.encode());
        out.extend_from_slice(part);
        head = FrameHead { kind: CONTINUATION, flags: 0, ..head };
    }
}

#[cfg(test)]
mod tests {
    use super::super::frames::frame;
    use super::*;

    #[test]
    fn header_block_is_repaired_however_it_is_cut() {
        let lookalike = frame(0, 0, &frame(HEADERS, END_HEADERS, b"\x41\x02#x"));
        let valid = frame(HEADERS, END_HEADERS | PADDED, b"\x01\x41\x01x\0");
        let around = |frames: Vec<u8>| {
            [&[b'P'; PREFACE_BYTES][..], &lookalike, &frames, &valid, &frames].concat()
        };
        let invalid = [
            frame(HEADERS, END_STREAM | PADDED | PRIORITY, b"\x02prior\x84\x41\x02#\0\0"),
            frame(CONTINUATION, END_HEADERS, b"x\x83"),
        ];
        let repaired = frame(HEADERS, END_STREAM | END_HEADERS, b"\x84\x41\x01_\x83");

        for step in 1..140 {
            let (mut filter, mut out) = (AuthorityFilter::default(), BytesMut::new());
            around(invalid.concat()).chunks(step).for_each(|piece| filter.filter(piece, &mut out));
            assert_eq!(out, around(repaired.clone()), "{step}");
        }
    }

    #[test]
    fn endless_header_block_is_not_held() {
        let (mut filter, mut out) = (AuthorityFilter::default(), BytesMut::new());
        filter.filter(&[vec![b'P'; PREFACE_BYTES], frame(HEADERS, 0, b"")].concat(), &mut out);
        filter.filter(&frame(CONTINUATION, 0, b"").repeat(MAX_BLOCK_FRAMES), &mut out);
        assert_eq!(filter.held_bytes(), 0);
    }
}
