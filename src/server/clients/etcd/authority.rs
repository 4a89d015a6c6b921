//! [`AuthorityFilter`]: lets `h2` accept the requests of etcd's Go clients.
//!
//! Several versions of that client send an `:authority` that is no host, such as
//! `http://localhost:2379` or `#initially=[localhost:2379]`. `h2` resets such a stream, and has no
//! option to accept it. gRPC does not need this header, so the filter renames it to `user-agent`
//! before `h2` sees it.
//!
//! HPACK has both names in its static table, and both have ten letters. So one byte changes, and
//! the dynamic tables of both sides keep the same size. Only an `:authority` that is the fourth
//! header is renamed, as in Go, because no pseudo-header may follow another header. Browsers use
//! HTTP/2 only with TLS, where the host of a request is not checked.

const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
/// The flags of a HEADERS frame that has other fields before its headers. Go sets neither.
const PADDED_OR_PRIORITY: u8 = 0x08 | 0x20;
/// `h2` refuses a longer frame.
const MAX_FRAME_BYTES: usize = 16 << 10;
/// The first byte of a header with an indexed name and a literal value, which enters the dynamic
/// table.
const AUTHORITY: u8 = 0x40 | 1;
const USER_AGENT: u8 = 0x40 | 58;

/// Follows the HTTP/2 frames of a client, and renames `:authority` in their headers.
#[derive(Debug)]
pub(super) struct AuthorityFilter {
    /// The bytes up to the next frame.
    to_pass: usize,
}

impl Default for AuthorityFilter {
    fn default() -> Self {
        Self { to_pass: PREFACE_BYTES }
    }
}

impl AuthorityFilter {
    /// Filters the next bytes of the client, and returns how many are ready. The others are the
    /// beginning of a frame, and are passed again.
    pub fn filter(&mut self, bytes: &mut [u8]) -> usize {
        let mut ready = 0;
        loop {
            let passed = self.to_pass.min(bytes.len() - ready);
            ready += passed;
            self.to_pass -= passed;
            let Some(&[a, b, c, kind, flags, ..]) =
                bytes[ready..].first_chunk::<FRAME_HEAD_BYTES>()
            else {
                return ready;
            };
            let len = u32::from_be_bytes([0, a, b, c]) as usize;
            if kind == HEADERS && flags & PADDED_OR_PRIORITY == 0 && len <= MAX_FRAME_BYTES {
                let Some(block) = bytes[ready + FRAME_HEAD_BYTES..].get_mut(..len) else {
                    return ready;
                };
                if let Some(at) = fourth_header(block).filter(|at| block[*at] == AUTHORITY) {
                    block[at] = USER_AGENT;
                }
            }
            self.to_pass = FRAME_HEAD_BYTES + len;
        }
    }
}

/// Where the fourth header of an HPACK block begins (RFC 7541, section 6).
fn fourth_header(block: &[u8]) -> Option<usize> {
    let mut at = 0;
    let mut headers = 0;
    loop {
        let (index_bits, is_literal) = match *block.get(at)? {
            0x20..0x40 => {
                // The size of the dynamic table changes.
                integer(block, &mut at, 5)?;
                continue;
            }
            _ if headers == 3 => return Some(at),
            0x80.. => (7, false),
            0x40.. => (6, true),
            _ => (4, true),
        };
        let has_own_name = integer(block, &mut at, index_bits)? == 0;
        for _ in 0..usize::from(is_literal) * (1 + usize::from(has_own_name)) {
            let len = integer(block, &mut at, 7)?;
            at += len;
        }
        headers += 1;
    }
}

/// Reads an integer that begins in the lowest `bits` of a byte.
fn integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || {
        *at += 1;
        block.get(*at - 1).map(|byte| usize::from(*byte))
    };
    let most = (1 << bits) - 1;
    let mut value = next()? & most;
    if value < most {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
        [&[0, 0, body.len() as u8, kind, 4, 0, 0, 0, 1], body].concat()
    }

    #[test]
    fn only_the_authority_of_a_go_client_is_renamed() {
        let stream = |name: u8| {
            // A new table size, :method, :scheme, :path, and the authority.
            let go = [b"\x3f\xe1\x1f\x83\x86\x45\x02/a", &[name][..], b"\x02#x"].concat();
            let other_order = b"\x83\x86\x41\x01x\x45\x02/a";
            let lookalike = frame(HEADERS, b"\x83\x86\x84\x41\x00");
            [
                vec![b'P'; PREFACE_BYTES],
                frame(0, &lookalike),
                frame(HEADERS, other_order),
                frame(HEADERS, &go),
            ]
            .concat()
        };
        for step in 1..60 {
            let mut filter = AuthorityFilter::default();
            let mut bytes = Vec::new();
            let mut ready = 0;
            for piece in stream(AUTHORITY).chunks(step) {
                bytes.extend_from_slice(piece);
                ready += filter.filter(&mut bytes[ready..]);
            }
            assert_eq!(bytes[..ready], stream(USER_AGENT), "{step}");
        }
    }
}
