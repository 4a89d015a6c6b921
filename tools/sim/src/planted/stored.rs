//! `seeds.txt`: the seed that has last found each bug. A hunt tries it first.

use super::Hunt;
use std::collections::BTreeMap;
use std::{fs, io};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/planted/seeds.txt");

/// The seeds, by the names of their bugs. A program without its source tree has none.
pub(super) fn read() -> io::Result<BTreeMap<String, u64>> {
    let parse = |line: &str| {
        let entry = line.split_once(' ').and_then(|(bug, it)| Some((bug.into(), it.parse().ok()?)));
        entry.ok_or_else(|| io::Error::other(format!("{FILE}: expected BUG SEED, found {line:?}")))
    };
    match fs::read_to_string(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        text => text?.lines().map(parse).collect(),
    }
}

/// Stores the seeds of the successful hunts.
///
/// # Errors
/// The file cannot be read or written.
pub fn update(hunts: &[Hunt]) -> io::Result<()> {
    let mut seeds = read()?;
    seeds.extend(hunts.iter().filter_map(|hunt| Some((hunt.bug.to_owned(), hunt.seed?))));
    fs::write(FILE, seeds.iter().map(|(bug, seed)| format!("{bug} {seed}\n")).collect::<String>())
}
