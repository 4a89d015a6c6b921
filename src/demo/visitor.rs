//! A visitor's write: [`put`] sends it, and [`follow`] finds it in the sstables of each node.
//! The page reads the earlier stages from the nodes' log indexes.

use crate::nodes::data_dir;
use crate::state::{NODES, State};
use crate::{POLL, load};
use beachdb_client::Written;
use beachdb_engine::manifest;
use beachdb_env::os::OsDisk;
use beachdb_env::{Disk, OpenMode};
use beachdb_proto::Effect;
use beachdb_sstable::{Fetch, Probe, Table, Wanted};
use beachdb_wal::LogKind;
use serde_json::{Value, json};
use std::error::Error;
use std::path::Path;
use std::sync::mpsc::Receiver;

/// It keeps the visitor's keys apart from those of the load.
const PREFIX: &str = "visitor/";
/// The limit of a key, and of a value.
const MAX_BYTES: usize = 256;

/// An acknowledged write.
pub struct Write {
    key: String,
    value: String,
    written: Written,
}

/// Writes the key and the value in `json`, which is an array of two strings. An error is a sentence
/// for the visitor.
pub fn put(state: &State, json: &[u8]) -> Result<Write, String> {
    let is_short = |texts: &[String; 2]| texts.iter().all(|text| text.len() <= MAX_BYTES);
    let Some([key, value]) = serde_json::from_slice(json).ok().filter(is_short) else {
        return Err(format!("The key and the value must be texts of at most {MAX_BYTES} bytes."));
    };
    let key = format!("{PREFIX}{key}");

    let Ok(mut client) = load::connect(state, &state.reachable()) else {
        return Err("Nothing was written, because no node replies.".to_owned());
    };
    match client.put(key.as_bytes(), value.as_bytes()) {
        Ok(written) => Ok(Write { key, value, written }),
        Err(error) if error.effect() == Effect::NotApplied => {
            Err(format!("Nothing was written: {error}"))
        }
        Err(error) => Err(format!("The write was not confirmed, but may still commit: {error}")),
    }
}

/// Publishes the latest write, and its place in the files under `dir`.
pub fn follow(state: &State, dir: &Path, writes: &Receiver<Write>) {
    let Ok(mut write) = writes.recv() else { return };
    let mut places = json!({});
    loop {
        for node in NODES {
            // A compaction may delete a file during the search. The next search then succeeds.
            if let Ok(place) = locate(&dir.join(data_dir(node)).join("engine"), &write) {
                places[node.to_string()] = place;
            }
        }
        state.lock().write = json!({
            "key": write.key,
            "value": write.value,
            "index": write.written.index.0,
            "seq": write.written.last_seq.0,
            "places": places,
        });

        if let Ok(next) = writes.recv_timeout(5 * POLL) {
            (write, places) = (next, json!({}));
        }
    }
}

/// Whether the engine in `dir` has flushed the write, and the live sstable that contains it.
fn locate(dir: &Path, Write { key, written, .. }: &Write) -> Result<Value, Box<dyn Error>> {
    let (disk, key, seq) = (OsDisk::new(), key.as_bytes(), written.last_seq);
    let number = manifest::read_current(&disk, dir)?.ok_or("no manifest")?;
    let path = dir.join(LogKind::Manifest.file_name(number));
    let live = manifest::replay(&disk, &path, Some(number), &mut |_, _| {})?.state;

    for meta in live.tables.values() {
        if !(meta.smallest_seq..=meta.largest_seq).contains(&seq.0) {
            continue;
        }
        let file = manifest::table_file_name(meta.number);
        let table = Table::open(disk.open(&dir.join(&file), OpenMode::Read)?, meta.number)?;
        let found = table.get(key, seq, &mut Probe::of(key), Fetch::Once, Wanted::Version)?;
        if found.is_some_and(|(found, ..)| found == seq) {
            return Ok(json!({"is_flushed": true, "file": file, "level": meta.level}));
        }
    }
    Ok(json!({"is_flushed": live.applied.0 >= written.index}))
}
