//! Format version 3: value blocks and the sequence index.

use super::*;
use crate::format::{self, BLOCK_HEADER_BYTES, BlockType};
use std::collections::BTreeSet;

/// 400 keys with three versions of 1,000 bytes each.
fn large_values() -> (Model, Vec<u8>) {
    let mut model = Model::new();
    for n in 0..1_200_u64 {
        put(
            &mut model,
            format!("key{:03}", n * 7 % 400).as_bytes(),
            n + 1,
            Some(&[n as u8; 1_000]),
        );
    }
    let bytes = build_as(&model, &BuildOptions::default(), Some(0));
    (model, bytes)
}

fn bytes_read(file: &MemFile) -> u64 {
    file.reads.lock().unwrap().drain(..).map(|(_, len)| len).sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn index_names_the_blocks_of_each_number(
        model in model_strategy(),
        block_bytes in 64usize..300,
        from in 0u64..30,
        seqs in (0u64..60, 0u64..70),
    ) {
        let table = open(build_as(&model, &small_options(block_bytes, 4), Some(from))).unwrap();
        let seqs = seqs.0..seqs.1;
        let Some(mut pairs) = SequenceIter::new(&table, seqs.clone(), 0..usize::MAX) else {
            prop_assert!(seqs.start < from);
            return Ok(());
        };
        let mut iter = table.iter();
        let mut found = BTreeSet::new();
        let mut last = None;
        while let Some((seq, block)) = pairs.next_pair().unwrap() {
            prop_assert!(last.replace((seq, block)) < Some((seq, block)));
            iter.first_in_block(block, &(seq..seq + 1)).unwrap();
            prop_assert!(iter.valid());
            while iter.valid() {
                found.insert((iter.key().0.to_vec(), iter.key().1, iter.value().to_vec()));
                iter.next_in_block(&(seq..seq + 1)).unwrap();
            }
        }
        let wanted = entries(&model).into_iter().filter(|(_, t, _)| seqs.contains(&(t >> 8)));
        prop_assert_eq!(found, wanted.collect());
    }
}

#[test]
#[ignore = "long"]
fn flipped_byte_is_an_error() {
    let mut model = sample();
    put(&mut model, b"repeat", 40, Some(&[b'r'; 150]));
    for compression in [Compression::None, Compression::Lz4] {
        let options = BuildOptions { compression, ..small_options(64, 4) };
        flip_every_byte(&model, &build_as(&model, &options, Some(4)));
        flip_every_byte(&model, &build_as(&model, &options, Some(5)));
    }
}

/// The checksums are right, as after a bug in a writer.
#[test]
fn verify_compares_index_and_references_with_entries() {
    let mut model = sample();
    put(&mut model, b"a", 9, Some(b"in a value block"));
    let good = build_as(&model, &small_options(64, 4), Some(4));
    let table = open(good.clone()).unwrap();
    let forged = |handle: format::BlockHandle, contents: BlockType, at: usize| {
        let mut bytes = good.clone();
        let block = &mut bytes[handle.offset as usize..handle.end().unwrap() as usize];
        block[BLOCK_HEADER_BYTES + at] ^= 1;
        format::seal_block(block, contents, 0, handle.offset);
        open(bytes).unwrap().verify().unwrap_err().to_string()
    };
    let (_, pairs) = table.dense().unwrap().sequences.blocks()[0];
    for at in 0..pairs.len as usize {
        assert!(forged(pairs, BlockType::Sequences, at).contains("sequence"), "byte {at}");
    }
    let data = table.index.handle(0);
    let mut first =
        crate::block::Cursor::new(table.fetch_data_block(data, Fetch::Once, None).unwrap());
    assert!(first.advance().unwrap() && first.is_reference());
    for at in first.value_range() {
        let error = forged(data, BlockType::Data, at);
        assert!(error.contains("value block"), "byte {at}: {error}");
    }
}

#[test]
fn keys_and_versions_need_no_value_block() {
    let (model, bytes) = large_values();
    let file = MemFile::with(bytes);
    let table = Arc::new(Table::open(file.clone(), 1).unwrap());
    bytes_read(&file);
    let mut iter = table.iter().lazy();
    iter.seek_to_first().unwrap();
    for (key, trailer, _) in entries(&model) {
        assert_eq!((iter.key(), iter.value_len()), ((&key[..], trailer), 1_000));
        iter.next().unwrap();
    }
    // The last read continues into the sequence blocks.
    let sequences = table.dense().unwrap().sequences.bytes();
    assert_eq!(bytes_read(&file), table.properties().data_bytes + sequences);
    assert!(table.properties().data_bytes < table.bytes() / 40);

    let probe = &mut Probe::of(b"key007");
    table.get(b"key007", SequenceNumber::MAX, probe, Fetch::Once, Wanted::Version).unwrap();
    assert_eq!(file.reads.lock().unwrap().len(), 1);
}

#[test]
fn long_scan_reads_ahead_and_caches_few_values() {
    let (model, bytes) = large_values();
    let cache = BlockCache::new(16 << 20);
    let (file, table) = open_cached(bytes, 1, &cache);
    let mut iter = table.iter();
    iter.seek_to_first().unwrap();
    assert_eq!(collect(&mut iter).unwrap(), entries(&model));
    assert!(file.operations() < 40, "{} reads", file.operations());
    assert!(cache.stats().bytes < table.bytes() / 10, "{:?}", cache.stats());
}

#[test]
fn scattered_values_cost_about_their_size() {
    let file = MemFile::with(large_values().1);
    let table = Arc::new(Table::open(file.clone(), 1).unwrap());
    let mut iter = table.iter().lazy();
    iter.seek_to_first().unwrap();
    let mut bytes = 0;
    for n in 0..1_200 {
        if [0, 2].contains(&(n % 12)) {
            bytes_read(&file);
            iter.load_value().unwrap();
            bytes += bytes_read(&file);
        }
        iter.next().unwrap();
    }
    assert!((200_000..220_000).contains(&bytes), "{bytes}");
}

#[test]
fn iterator_frees_each_very_large_value_that_it_leaves() {
    let mut model = Model::new();
    (1..=6).for_each(|n| put(&mut model, &[n], n.into(), Some(&vec![n; 1 << 20])));
    let file = MemFile::with(build_as(&model, &BuildOptions::default(), Some(0)));
    let mut iter = Arc::new(Table::open(file, 1).unwrap()).iter().lazy();
    iter.seek_to_first().unwrap();
    for n in 1..=6 {
        iter.load_value().unwrap();
        let value = iter.value_bytes();
        iter.next().unwrap();
        assert!(value.is_unique() && value[0] == n, "{n}");
    }
}

#[test]
fn get_caches_its_value_block() {
    let cache = BlockCache::new(1 << 20);
    let (_, table) = open_cached(large_values().1, 1, &cache);
    let get = |fetch, wanted| {
        table.get(b"key007", SequenceNumber::MAX, &mut Probe::of(b"key007"), fetch, wanted)
    };
    let found = get(Fetch::Scan, Wanted::Value).unwrap();
    get(Fetch::MemoryOnly, Wanted::Version).unwrap();
    assert!(get(Fetch::MemoryOnly, Wanted::Value).unwrap_err().needs_disk());
    get(Fetch::Point, Wanted::Value).unwrap();
    assert_eq!(get(Fetch::MemoryOnly, Wanted::Value).unwrap(), found);
}

#[test]
fn data_blocks_and_values_alternate_in_a_large_table() {
    let mut model = Model::new();
    for n in 0..3_000_u64 {
        let key = [&key_hash(&n.to_be_bytes()).to_be_bytes()[..], &[7; 800]].concat();
        put(&mut model, &key, n, Some(&vec![n as u8; n as usize % 900]));
    }
    put(&mut model, b"largest", 1, Some(&vec![1; MAX_VALUE_BYTES]));
    let table = open(build_as(&model, &BuildOptions::default(), Some(0))).unwrap();
    let gaps = (1..table.data_blocks())
        .filter(|i| table.index.handle(i - 1).end() != Some(table.index.handle(*i).offset));
    assert!(gaps.count() >= 2);
    table.verify().unwrap();
    let mut iter = table.iter();
    iter.seek_to_first().unwrap();
    assert!(collect(&mut iter).unwrap() == entries(&model));
}

#[test]
fn samples_follow_the_bytes_of_values() {
    let mut model = Model::new();
    (0..1_000).for_each(|n| put(&mut model, format!("{n:04}").as_bytes(), 1, Some(b"small")));
    put(&mut model, b"0500 large", 2, Some(&vec![0; 1 << 20]));
    for dense in [None, Some(0)] {
        let table = open(build_as(&model, &BuildOptions::default(), dense)).unwrap();
        let large = (0..100).filter(|n| table.sample(*n, 100).unwrap().0 == b"0500 large");
        assert!((97..100).contains(&large.count()));
    }
}
