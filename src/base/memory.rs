//! The memory that decoded requests hold, for the limits that count it.

/// About the memory of a copy of these bytes on the heap, with the allocator's overhead.
#[must_use]
pub const fn allocated_bytes(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { bytes.len() + 32 }
}
