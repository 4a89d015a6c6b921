//! The frames of HTTP/2 (RFC 9113, section 4), as far as the server reads them beside `h2`.

/// The bytes that a client sends before its first frame.
pub const PREFACE_BYTES: usize = 24;
pub const HEAD_BYTES: usize = 9;
/// `h2` refuses a longer frame.
pub const MAX_BODY_BYTES: usize = 16 << 10;

pub const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 0x01;
pub const END_HEADERS: u8 = 0x04;
pub const PADDED: u8 = 0x08;
pub const PRIORITY: u8 = 0x20;

#[derive(Clone, Copy, Debug)]
pub struct FrameHead {
    pub body_bytes: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: [u8; 4],
}

impl FrameHead {
    /// Returns `None` if `bytes` are too few.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let [a, b, c, kind, flags, stream @ ..] = *bytes.first_chunk::<HEAD_BYTES>()?;
        Some(Self { body_bytes: u32::from_be_bytes([0, a, b, c]) as usize, kind, flags, stream })
    }

    pub const fn encode(self) -> [u8; HEAD_BYTES] {
        let [_, a, b, c] = (self.body_bytes as u32).to_be_bytes();
        let [d, e, f, g] = self.stream;
        [a, b, c, self.kind, self.flags, d, e, f, g]
    }
}

/// Follows the frames that `h2` writes, because it reports a malformed request in no other way.
#[derive(Debug, Default)]
pub struct ResetCounter {
    /// The beginning of the present frame.
    start: Vec<u8>,
    /// The bytes up to the next frame.
    to_pass: usize,
}

impl ResetCounter {
    /// Returns the number of streams that these bytes reset with `PROTOCOL_ERROR`.
    pub fn count(&mut self, mut bytes: &[u8]) -> u64 {
        let mut resets = 0;
        loop {
            let passed = self.to_pass.min(bytes.len());
            self.to_pass -= passed;
            bytes = &bytes[passed..];

            // Only a reset is read beyond its head.
            let wanted = if self.start.len() < HEAD_BYTES { HEAD_BYTES } else { HEAD_BYTES + 4 };
            let (taken, rest) = bytes.split_at(bytes.len().min(wanted - self.start.len()));
            self.start.extend_from_slice(taken);
            bytes = rest;
            if self.start.len() < wanted {
                return resets;
            }

            let head = FrameHead::parse(&self.start).expect("the head is complete");
            match &self.start[HEAD_BYTES..] {
                [] if head.kind == RST_STREAM => continue,
                [] => self.to_pass = head.body_bytes,
                reason => resets += u64::from(reason == [0, 0, 0, 1]),
            }
            self.start.clear();
        }
    }
}

#[cfg(test)]
pub fn frame(kind: u8, flags: u8, body: &[u8]) -> Vec<u8> {
    let head = FrameHead { body_bytes: body.len(), kind, flags, stream: [0, 0, 0, 1] };
    [&head.encode(), body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resets_for_protocol_errors_count() {
        let reset = |reason| frame(RST_STREAM, 0, &[0, 0, 0, reason]);
        let frames = [frame(4, 0, b""), reset(1), frame(0, 0, &reset(1)), reset(7), reset(1)];
        for step in 1..80 {
            let mut counter = ResetCounter::default();
            let resets: u64 = frames.concat().chunks(step).map(|it| counter.count(it)).sum();
            assert_eq!(resets, 2, "{step}");
        }
    }
}
