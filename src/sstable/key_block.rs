//! A key block: a data block without its values, made when a lookup needs only the version of a
//! key. It exists only in the cache.
//!
//! Transactions and conditions ask for the version of each key that they name. With values of 256
//! bytes, the cache holds the versions of ten times as many keys in this form.

use super::block::{Block, check_entry};
use super::error::Fault;
use super::format::{BlockHandle, BlockType};
use beachdb_base::key_version::header_len;
use beachdb_base::varint;

/// Where the cache has the key block of a data block. No block begins there, because blocks are
/// longer than one byte.
pub(super) const fn cache_offset(handle: BlockHandle) -> u64 {
    handle.offset + 1
}

/// The key block of `block`. Each value is cut off after its header.
///
/// `None` if that saves less than half of the block. Also `None` if the block is damaged: only the
/// data block can report the right offset.
pub(super) fn of(block: &Block) -> Option<Block> {
    let payload = without_values(block).ok().flatten()?;
    Block::new(payload.into_boxed_slice().into(), 0, BlockType::Data).ok()
}

fn without_values(block: &Block) -> Result<Option<Vec<u8>>, Fault> {
    let most = block.payload_bytes() / 2;
    let mut payload = Vec::with_capacity(most.min(1 << 10));
    let mut restarts = Vec::new();
    let mut at = 0;
    let mut key_len = 0;
    while at < block.entries_end() {
        let entry = block.entry_at(at)?;
        check_entry(block, &entry.value, entry.trailer)?;
        let is_restart = restarts.len() < block.restarts() && block.restart(restarts.len()) == at;
        if is_restart {
            restarts.push(payload.len() as u32);
            key_len = 0;
        }
        if entry.shared > key_len || payload.len() > most {
            return Ok(None);
        }
        let stored = block.bytes(entry.value.clone());
        let header = &stored[..header_len(entry.trailer, stored)];
        for len in [entry.shared, entry.suffix.len(), header.len()] {
            varint::put_u64(&mut payload, len as u64);
        }
        payload.extend_from_slice(entry.suffix);
        payload.extend_from_slice(&entry.trailer.to_be_bytes());
        payload.extend_from_slice(header);
        at = entry.next;
        key_len = entry.shared + entry.suffix.len();
    }
    let is_whole = restarts.len() == block.restarts() && restarts[0] == 0;
    restarts.push(restarts.len() as u32);
    payload.extend(restarts.iter().flat_map(|number| number.to_be_bytes()));
    Ok((is_whole && payload.len() <= most).then_some(payload))
}
