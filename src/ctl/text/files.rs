//! Reads the user's files, or stdin for `-`.
#![allow(clippy::disallowed_methods, reason = "a tool reads the user's files")]

use super::output::Failure;
use beachdb_base::text_reader::{self, Decoding};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Opens a file, or stdin for `-`.
pub fn open(path: &Path) -> Result<Box<dyn Read>, Failure> {
    if path.as_os_str() == "-" {
        return Ok(Box::new(io::stdin()));
    }
    match File::open(path) {
        Ok(file) => Ok(Box::new(file)),
        Err(e) => Err(Failure::cannot("open", path, e)),
    }
}

/// All bytes of a file (or of stdin), refused above `limit`.
pub fn read_all(path: &Path, limit: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    open(path)?
        .take(limit as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| Failure::cannot("read", path, e))?;
    if bytes.len() > limit {
        let why = format!("{} is longer than the limit of {limit} bytes", path.display());
        return Err(Failure::Failed(why));
    }
    Ok(bytes)
}

/// The text of a file (or of stdin), refused above `limit`.
pub fn read_text(path: &Path, limit: usize) -> Result<String, Failure> {
    let text = text_reader::decode(&read_all(path, limit)?, Decoding::UTF_8);
    text.map_err(|why| Failure::cannot("read", path, why))
}
