//! Format version 4: the present and the past.

use super::*;
use crate::format::{self, BlockHandle, BlockType};

/// 500 keys with ten versions each. Every seventh key is deleted.
fn overwritten(value_len: usize) -> (Model, Vec<u8>) {
    let mut model = Model::new();
    for n in 0..5_000_u64 {
        let value = vec![n as u8; value_len];
        let is_deleted = n >= 4_500 && n % 500 % 7 == 0;
        put(&mut model, &key(n % 500), n + 1, (!is_deleted).then_some(&value));
    }
    let bytes = build_as(&model, &BuildOptions::default(), Some(1));
    (model, bytes)
}

fn key(n: u64) -> Vec<u8> {
    format!("key{n:03}").into_bytes()
}

#[test]
fn latest_state_is_readable_without_the_past() {
    for value_len in [10, 250, 300] {
        let (model, mut bytes) = overwritten(value_len);
        let intact = open(bytes.clone()).unwrap();
        intact.verify().unwrap();
        for i in intact.present_blocks()..intact.data_blocks() {
            bytes[intact.index.handle(i).offset as usize] ^= 1;
        }
        let cache = BlockCache::new(16 << 20);
        let (_, table) = open_cached(bytes, 1, &cache);

        let last = SequenceNumber(5_000);
        let [mut up, mut down] = [(); 2].map(|()| table.iter().for_reader_at(last));
        up.seek_to_first().unwrap();
        down.seek_to_last().unwrap();
        for n in 0..500 {
            assert_eq!(
                table_get(&table, &key(n), last.0).unwrap(),
                model_get(&model, &key(n), last.0)
            );
            assert_eq!((up.key().1 >> 8, down.key().1 >> 8), (4_501 + n, 5_000 - n));
            up.next().unwrap();
            down.prev().unwrap();
        }
        assert!(cache.stats().bytes < table.bytes() / 5, "{value_len}: {:?}", cache.stats());
        assert!(table_get(&table, &key(0), 100).is_err());
    }
}

#[test]
fn index_counts_the_live_keys_of_skipped_blocks() {
    let table = open(overwritten(100).1).unwrap();
    for end in [3, 100, 333, 500] {
        let mut iter = table.iter();
        iter.seek_to_first().unwrap();
        let keys = iter.skip_blocks(Some(&key(end))).unwrap();
        let next = if iter.valid() { (iter.key().1 >> 8) - 4_501 } else { 500 };
        assert!(next <= end && next + 50 > end, "{next} for {end}");
        assert_eq!(keys, (0..next).filter(|n| n % 7 != 0).count() as u64);
    }
}

#[test]
fn walk_continues_from_a_block_of_the_past() {
    let (model, bytes) = overwritten(10);
    let table = open(bytes).unwrap();
    let mut iter = table.iter();
    iter.first_in_block(table.data_blocks() - 2, &(0..u64::MAX)).unwrap();
    assert!(entries(&model).ends_with(&collect(&mut iter).unwrap()));
}

/// The checksums are right, as after a bug in a writer.
#[test]
fn verify_compares_the_sections_and_the_counts() {
    let good = overwritten(10).1;
    let table = open(good.clone()).unwrap();
    let forged = |handle: BlockHandle, block_type, at: usize| {
        let mut bytes = good.clone();
        let block = &mut bytes[handle.offset as usize..handle.end().unwrap() as usize];
        block[format::BLOCK_HEADER_BYTES + at] ^= 1;
        format::seal_block(block, block_type, 0, handle.offset);
        open(bytes).unwrap().verify().unwrap_err().to_string()
    };

    // The three lengths and the key precede the highest byte of the sequence number.
    let error = forged(table.index.handle(table.present_blocks()), BlockType::Data, 3 + 6);
    assert!(error.contains("a newer version in the present"), "{error}");
    let last = table.index.block().restart_entry(table.present_blocks() - 1).unwrap();
    let error = forged(table.footer().index, BlockType::Index, last.value.end - 1);
    assert!(error.contains("puts for block"), "{error}");
}
