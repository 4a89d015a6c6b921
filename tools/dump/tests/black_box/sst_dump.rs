//! The real `sst_dump` on the table of `proto-spec/vectors/sstable_table.json`, whole and damaged.
//!
//! `BEACH_BLESS=1 cargo test -p beach-dump sst_dump` rewrites the golden outputs.

use crate::golden::{assert_golden, err, here, out, transcript};
use beachdb_base::internal_key::{ValueKind, pack_trailer};
use beachdb_base::{KeyVersion, LeaseId, SequenceNumber};
use beachdb_env::sim::SimDisk;
use beachdb_env::{Disk, OpenMode};
use beachdb_sstable::{BuildOptions, TableBuilder};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output};

const NAME: &str = "0000000000000001.sst";

fn vector() -> Vec<u8> {
    vector_in("sstable_table.json")
}

fn vector_in(name: &str) -> Vec<u8> {
    let text = std::fs::read_to_string(here("../../proto-spec/vectors").join(name)).unwrap();
    let vector: Value = serde_json::from_str(&text).unwrap();
    let rows = vector["file_hex"].as_array().unwrap().iter();
    let hex: String = rows.map(|row| row.as_str().unwrap()).collect();
    let byte = |i: usize| u8::from_str_radix(&hex[2 * i..2 * i + 2], 16).unwrap();
    (0..hex.len() / 2).map(byte).collect()
}

/// Runs the tool on a file with this content, in a directory of its own.
fn dump(content: &[u8], args: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(NAME);
    std::fs::write(&file, content).unwrap();
    let before = std::fs::metadata(&file).unwrap().modified().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_sst_dump"))
        .args(args)
        .arg(NAME)
        .current_dir(dir.path())
        .output()
        .unwrap();
    assert_eq!(std::fs::read(&file).unwrap(), content, "evidence is not changed");
    assert_eq!(std::fs::metadata(&file).unwrap().modified().unwrap(), before);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left behind");
    output
}

fn golden(name: &str, output: &Output) {
    assert_golden("sst_dump", name, output);
}

#[test]
fn a_valid_table_is_shown() {
    for (name, args) in [
        ("valid.txt", &[][..]),
        ("valid_entries.txt", &["--entries"]),
        ("valid.json", &["--json"]),
        ("valid_entries.json", &["--json", "--entries"]),
        ("valid_properties.txt", &["--properties"]),
        ("valid_properties.json", &["--json", "--properties"]),
    ] {
        let output = dump(&vector(), args);
        assert!(output.status.success());
        golden(name, &output);
        if args.contains(&"--json") {
            for line in out(&output).lines() {
                serde_json::from_str::<Value>(line).unwrap();
            }
        }
    }
}

#[test]
fn a_compressed_table_is_shown() {
    let content = vector_in("sstable_table_lz4.json");
    for (name, args) in
        [("lz4_entries.txt", &["--entries"][..]), ("lz4_properties.txt", &["--properties"])]
    {
        let output = dump(&content, args);
        assert!(output.status.success());
        golden(name, &output);
    }
    for at in (0..content.len()).step_by(11) {
        let mut bad = content.clone();
        bad[at] ^= 0x04;
        assert_eq!(dump(&bad, &[]).status.code(), Some(1), "byte {at}");
    }
}

#[test]
fn a_damaged_data_block_is_named_and_the_others_are_shown() {
    let mut content = vector();
    content[0x40] ^= 0x20;
    let output = dump(&content, &["--entries"]);
    assert_eq!(output.status.code(), Some(1));
    golden("damaged_data.txt", &output);
    golden("damaged_data.json", &dump(&content, &["--json", "--entries"]));
}

#[test]
fn without_a_footer_the_intact_blocks_are_listed() {
    let content = vector();
    golden("truncated.txt", &dump(&content[..0x100], &[]));
    let mut content = content;
    content[0x2b1 + 4] ^= 1;
    golden("damaged_footer.txt", &dump(&content, &["--entries"]));
}

#[test]
fn every_flipped_byte_is_named_with_file_and_offset() {
    let good = vector();
    for at in (0..good.len()).step_by(7) {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        let output = dump(&bad, &[]);
        assert_eq!(output.status.code(), Some(1), "byte {at}: {}", out(&output));
        let text = err(&output);
        assert!(text.contains(NAME) && text.contains("offset"), "byte {at}: {text}");
    }
}

#[test]
fn files_that_are_not_tables_are_refused() {
    let output = dump(b"BEACHWAL and more than a header of it", &[]);
    golden("not_a_table.txt", &output);
    assert_eq!(dump(b"", &[]).status.code(), Some(1));
    let missing =
        Command::new(env!("CARGO_BIN_EXE_sst_dump")).arg("/nowhere/1.sst").output().unwrap();
    assert_eq!(missing.status.code(), Some(1));
    assert!(err(&missing).contains("/nowhere/1.sst"), "{}", err(&missing));
    let usage = Command::new(env!("CARGO_BIN_EXE_sst_dump")).output().unwrap();
    assert_eq!(usage.status.code(), Some(2));
}

#[test]
fn versions_leases_and_positions_are_shown() {
    let (disk, seq) = (SimDisk::new(1), SequenceNumber(9));
    let file = disk.open(Path::new("/1.sst"), OpenMode::CreateNew).unwrap();
    let mut builder = TableBuilder::new(file, BuildOptions::default());
    let version = KeyVersion::next(Some(KeyVersion::first(SequenceNumber(4))), seq, LeaseId(7));
    let mut stored = Vec::new();
    version.encode(2, &mut stored);
    stored.extend_from_slice(b"me");
    builder.add(b"a", pack_trailer(seq, ValueKind::Versioned), &stored).unwrap();
    builder.add(b"b", pack_trailer(seq, ValueKind::Delete), &[1]).unwrap();
    builder.finish().unwrap();
    let table = disk.read_file(Path::new("/1.sst")).unwrap();

    let text = transcript(&dump(&table, &["--entries"]));
    let put = r#""a" @ 9 versioned put version=2 created=4 lease=7 position=2 "me""#;
    assert!(text.contains(put) && text.contains("\"b\" @ 9 delete position=1\n"), "{text}");
    let output = dump(&table, &["--json", "--entries"]);
    let fields = |line| {
        let entry: Value = serde_json::from_str(line).unwrap();
        ["value", "version", "created", "lease", "position"]
            .map(|name| &entry[name])
            .map(Value::to_string)
            .join(" ")
    };
    let entries: Vec<_> = out(&output).lines().skip(1).map(fields).collect();
    assert_eq!(entries, [r#""me" 2 4 7 2"#, r#""" null null null 1"#]);
}

#[test]
fn dense_table_shows_its_values_and_names_a_damaged_value_block() {
    let disk = SimDisk::new(1);
    let file = disk.open(Path::new("/1.sst"), OpenMode::CreateNew).unwrap();
    let mut builder = TableBuilder::dense(file, BuildOptions::default(), SequenceNumber(5));
    builder.add(b"a", pack_trailer(SequenceNumber(9), ValueKind::Put), &[b'v'; 300]).unwrap();
    builder.finish().unwrap();
    let mut table = disk.read_file(Path::new("/1.sst")).unwrap();

    let text = transcript(&dump(&table, &["--entries"]));
    let lines = ["version 3", "1 blocks, 312 bytes", "numbers from 5 on", "vv\" … 236 more bytes"];
    assert!(lines.iter().all(|line| text.contains(line)), "{text}");
    let doc: Value = serde_json::from_str(out(&dump(&table, &["--json"]))).unwrap();
    assert_eq!(doc["dense"]["sequence_blocks"][0]["first_seq"], 9, "{doc}");

    let without_footer = transcript(&dump(&table[..table.len() - 1], &[]));
    let names = ["value block", "data block", "sequence block"];
    assert!(names.iter().all(|name| without_footer.contains(name)), "{without_footer}");
    table[100] ^= 1;
    let output = dump(&table, &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(err(&output).contains("value block at offset 16"), "{}", err(&output));
}
