//! Released items that BeachDB itself no longer uses.

use crate::format::BlockHandle;
use beachdb_base::varint;

impl BlockHandle {
    /// Reads a handle that takes exactly all of `bytes`.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (offset, n) = varint::get_u64(bytes)?;
        let (len, m) = varint::get_u64(bytes.get(n..)?)?;
        (n + m == bytes.len()).then_some(Self { offset, len })
    }
}
