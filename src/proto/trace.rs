//! The body of TRACE: a request for a node's diagnostic records. Its fields: `layout/client.rs`.

use super::body::{BodyError, RequestReader, bad, put_u64s};

const BYTES: usize = 16;
const EVENTS: u8 = 1;
const SLOW: u8 = 2;
const REQUEST: u8 = 3;
const CLIENTS: u8 = 4;

/// The records to return. The reply is a JSON document, except for `Events`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TraceRequest {
    /// The flight recorder's last events, as a [dump](beachdb_base::dump).
    Events,
    /// The requests that took long, and what each of them waited for.
    Slow,
    /// The timing of the request with this id on this connection. It is recorded if the request had
    /// [`FLAG_EXPLAIN`](super::frame::FLAG_EXPLAIN), or was slow.
    Request(u64),
    /// The connections of clients, and the logins that were refused.
    Clients,
}

impl TraceRequest {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let (kind, id) = match self {
            Self::Events => (EVENTS, 0),
            Self::Slow => (SLOW, 0),
            Self::Request(id) => (REQUEST, id),
            Self::Clients => (CLIENTS, 0),
        };
        out.extend_from_slice(&[kind, 0, 0, 0, 0, 0, 0, 0]);
        put_u64s(out, [id]);
    }

    pub(super) fn decode(r: &RequestReader<'_>) -> Result<Self, BodyError> {
        r.len_is(BYTES, "16")?;
        r.reserved(1..8)?;
        match (r.body[0], r.u64(8)) {
            (REQUEST, id) => Ok(Self::Request(id)),
            (EVENTS, 0) => Ok(Self::Events),
            (SLOW, 0) => Ok(Self::Slow),
            (CLIENTS, 0) => Ok(Self::Clients),
            (EVENTS | SLOW | CLIENTS, id) => Err(bad("request id", 8, "0 for this kind", id)),
            (kind, _) => {
                Err(bad("kind", 0, "1 (events), 2 (slow log), 3 (request), or 4 (clients)", kind))
            }
        }
    }
}
