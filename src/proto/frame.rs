//! Frames, which divide a byte stream into messages.
//!
//! TCP delivers bytes without message boundaries, so one read may return half of a request, or
//! several requests. Each message is therefore sent as a *frame*, which begins with its own length.
//! A checksum detects damaged frames, and the request id matches a reply to its request.
//!
//! ```text
//!  0        4         5        6       8            16                   20       24
//!  │ length │ version │ opcode │ flags │ request id │ deadline or status │ CRC32C │ body …
//! ```
//!
//! [`decode`] finds the first frame in a buffer. [`begin`] and [`OpenFrame::finish`] write one.
//! Integers are big-endian. This module does no I/O, and does not interpret the body.
//!
//! Layout: `proto-spec/client.md`, *The frame*.

use super::PROTOCOL_VERSION;
use super::error::{Effect, ErrorCode, ErrorReply};
use beachdb_base::checksum;
use beachdb_base::limits::MAX_FRAME_BYTES;
use byteorder::{BigEndian, ByteOrder};

/// Bytes before the body.
pub const HEADER_BYTES: usize = 24;
/// The frame has no checksum. This is for frames typed by hand, and is allowed only on loopback.
pub const FLAG_NO_CRC: u16 = 0x0001;
/// A read with this flag accepts the node's applied state, however old it is. In a reply with this
/// flag, the age of that state precedes the body.
pub const FLAG_STALE: u16 = 0x0002;
/// The server records what this read or write waits for, so that TRACE can report it.
pub const FLAG_EXPLAIN: u16 = 0x0004;
/// A GET or WATCH with this flag accepts details. In a reply with this flag, they precede the body.
pub const FLAG_DETAILS: u16 = 0x0008;
/// The flags this version knows.
pub(crate) const KNOWN_FLAGS: u16 = FLAG_NO_CRC | FLAG_STALE | FLAG_EXPLAIN | FLAG_DETAILS;

const CRC_OFFSET: usize = 20;

/// The fixed part of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    /// Bytes in the whole frame.
    pub length: u32,
    /// Protocol version.
    pub version: u8,
    /// The opcode, which may be unknown to this version.
    pub opcode: u8,
    /// Flag bits.
    pub flags: u16,
    /// The request id.
    pub request_id: u64,
    /// A request's deadline in ms, or a reply's status.
    pub word: u32,
    /// The checksum that the sender wrote.
    pub crc: u32,
}

/// Whether frames without a checksum are accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrcPolicy {
    /// Every frame must carry its checksum.
    Required,
    /// [`FLAG_NO_CRC`] is allowed: the peer is on loopback.
    OptionalOnLoopback,
}

/// What [`decode`] found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decoded<'a> {
    /// The input does not contain a whole frame yet.
    Incomplete {
        /// The input length at which to call again: the length of the header, or of the whole
        /// frame. It is at most [`MAX_FRAME_BYTES`].
        need: usize,
    },
    /// A complete frame. Its checksum, if it has one, is correct.
    Frame {
        /// Its header.
        header: FrameHeader,
        /// Its body.
        body: &'a [u8],
        /// Bytes to drop from the front of the input.
        consumed: usize,
    },
}

/// Why the input is not a valid frame. The start of the next frame is then unknown, so the server
/// replies with the error and closes the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum FrameError {
    /// The length is shorter than a header.
    #[error("frame length {length} is below the header's {HEADER_BYTES}")]
    TooShort { length: u32 },
    /// The length is over [`MAX_FRAME_BYTES`].
    #[error("frame length {length} is above the limit {MAX_FRAME_BYTES}")]
    TooLarge { length: u32 },
    /// A version this code does not speak.
    #[error(
        "frame version {found} is not supported, this server speaks version {PROTOCOL_VERSION}"
    )]
    BadVersion { found: u8, request_id: u64 },
    /// Flag bits this version does not know.
    #[error("unknown frame flags {found:#06x}, known are {KNOWN_FLAGS:#06x}")]
    UnknownFlags { found: u16, request_id: u64 },
    /// The checksum does not match.
    #[error(
        "frame CRC32C mismatch: the header has {found:#010x}, the computed one is {computed:#010x}"
    )]
    BadCrc { found: u32, computed: u32, request_id: u64 },
    /// [`FLAG_NO_CRC`] where it is not allowed, or with a checksum that is not zero.
    #[error(
        "a frame without a checksum is accepted only on loopback, and its checksum field must be 0"
    )]
    NoCrcNotAllowed { request_id: u64 },
}

impl FrameError {
    /// The error's code in the reply.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::TooShort { .. } | Self::UnknownFlags { .. } => ErrorCode::BadFrame,
            Self::TooLarge { .. } => ErrorCode::FrameTooLarge,
            Self::BadVersion { .. } => ErrorCode::BadVersion,
            Self::BadCrc { .. } => ErrorCode::BadCrc,
            Self::NoCrcNotAllowed { .. } => ErrorCode::NoCrcNotAllowed,
        }
    }

    /// The request id for the reply. It is 0 if the header was not read.
    #[must_use]
    pub const fn request_id(&self) -> u64 {
        match *self {
            Self::TooShort { .. } | Self::TooLarge { .. } => 0,
            Self::BadVersion { request_id, .. }
            | Self::UnknownFlags { request_id, .. }
            | Self::BadCrc { request_id, .. }
            | Self::NoCrcNotAllowed { request_id } => request_id,
        }
    }

    /// The reply to send, with [`super::CONNECTION_OPCODE`], before closing.
    #[must_use]
    pub fn reply(&self) -> ErrorReply {
        ErrorReply::new(self.code(), Effect::NotApplied, self.to_string())
    }
}

/// Finds the frame at the front of `input`. Checks the length before anything else, so that a
/// caller never reserves memory for one that is refused. Copies and allocates nothing.
pub fn decode(input: &[u8], crc: CrcPolicy) -> Result<Decoded<'_>, FrameError> {
    // 1. Check the length as soon as its four bytes have arrived.
    let Some(length_bytes) = input.first_chunk::<4>() else {
        return Ok(Decoded::Incomplete { need: HEADER_BYTES });
    };
    let length = u32::from_be_bytes(*length_bytes);
    if (length as usize) < HEADER_BYTES {
        return Err(FrameError::TooShort { length });
    }
    if length as usize > MAX_FRAME_BYTES {
        return Err(FrameError::TooLarge { length });
    }

    // 2. Check the header, so that a bad frame is refused without waiting for its body.
    let Some((head, _)) = input.split_first_chunk::<HEADER_BYTES>() else {
        return Ok(Decoded::Incomplete { need: HEADER_BYTES });
    };
    let header = parse_header(head);
    check_header(&header, crc)?;

    // 3. Verify the checksum when the whole frame has arrived.
    let Some(frame) = input.get(..length as usize) else {
        return Ok(Decoded::Incomplete { need: length as usize });
    };
    let body = &frame[HEADER_BYTES..];
    if header.flags & FLAG_NO_CRC == 0 {
        let computed = frame_crc(head, body);
        if computed != header.crc {
            return Err(FrameError::BadCrc {
                found: header.crc,
                computed,
                request_id: header.request_id,
            });
        }
    }

    Ok(Decoded::Frame { header, body, consumed: length as usize })
}

/// Reads the fields of a header without checking them, so that tools can explain invalid frames.
#[must_use]
pub fn parse_header(head: &[u8; HEADER_BYTES]) -> FrameHeader {
    FrameHeader {
        length: BigEndian::read_u32(&head[0..4]),
        version: head[4],
        opcode: head[5],
        flags: BigEndian::read_u16(&head[6..8]),
        request_id: BigEndian::read_u64(&head[8..16]),
        word: BigEndian::read_u32(&head[16..20]),
        crc: BigEndian::read_u32(&head[20..24]),
    }
}

/// Refuses an unsupported version, unknown flags, and a missing checksum that is required.
fn check_header(header: &FrameHeader, crc: CrcPolicy) -> Result<(), FrameError> {
    let request_id = header.request_id;
    if header.version != PROTOCOL_VERSION {
        return Err(FrameError::BadVersion { found: header.version, request_id });
    }
    if header.flags & !KNOWN_FLAGS != 0 {
        return Err(FrameError::UnknownFlags { found: header.flags, request_id });
    }
    if header.flags & FLAG_NO_CRC != 0 && (crc == CrcPolicy::Required || header.crc != 0) {
        return Err(FrameError::NoCrcNotAllowed { request_id });
    }
    Ok(())
}

/// The CRC32C of a frame: its header with the checksum field zero, then its body.
#[must_use]
pub fn frame_crc(head: &[u8; HEADER_BYTES], body: &[u8]) -> u32 {
    let mut zeroed = *head;
    zeroed[CRC_OFFSET..].fill(0);
    checksum::extend(checksum::crc32c(&zeroed), body)
}

/// A frame being written at the end of a buffer; see [`begin`].
#[derive(Debug)]
#[must_use = "a frame that is begun must be finished"]
pub struct OpenFrame {
    start: usize,
}

/// The frame did not fit in [`MAX_FRAME_BYTES`]; the buffer is as it was before [`begin`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a frame of {length} bytes exceeds the limit of {MAX_FRAME_BYTES}")]
pub struct EncodeTooLarge {
    /// The length it would have had.
    pub length: usize,
}

/// Appends a header to `out`. Append the body, then [`OpenFrame::finish`].
pub fn begin(out: &mut Vec<u8>, opcode: u8, flags: u16, request_id: u64, word: u32) -> OpenFrame {
    // The length and the checksum stay zero until the body is known.
    let start = out.len();
    let mut head = [0u8; HEADER_BYTES];
    head[4] = PROTOCOL_VERSION;
    head[5] = opcode;
    BigEndian::write_u16(&mut head[6..8], flags);
    BigEndian::write_u64(&mut head[8..16], request_id);
    BigEndian::write_u32(&mut head[16..20], word);

    out.extend_from_slice(&head);
    OpenFrame { start }
}

impl OpenFrame {
    /// Writes the length and, without [`FLAG_NO_CRC`], the checksum.
    pub fn finish(self, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
        debug_assert!(out.len() >= self.start + HEADER_BYTES, "the buffer contains the header");

        let length = out.len() - self.start;
        if length > MAX_FRAME_BYTES {
            out.truncate(self.start);
            return Err(EncodeTooLarge { length });
        }

        // The checksum covers the length, so it is computed last, while its own field is still
        // zero.
        let frame = &mut out[self.start..];
        BigEndian::write_u32(&mut frame[0..4], length as u32);
        if BigEndian::read_u16(&frame[6..8]) & FLAG_NO_CRC == 0 {
            let crc = checksum::crc32c(frame);
            BigEndian::write_u32(&mut frame[CRC_OFFSET..HEADER_BYTES], crc);
        }
        Ok(())
    }
}
