//! The embedded `Db`.

use super::Caller;
use crate::op::Op;
use crate::systems::System;
use anyhow::{Context, Result};
use beachdb_engine::WriteOptions;

pub struct Embedded<'a>(pub &'a System);

pub fn offers(op: &Op) -> bool {
    op.batch().is_some() || matches!(op, Op::Get(_) | Op::Page(..) | Op::Scan(_))
}

impl Caller for Embedded<'_> {
    fn call(&mut self, op: &Op) -> Result<u64> {
        let db = self.0.db.as_ref().context("the system has no Db")?;
        if let Some(batch) = op.batch() {
            return Ok(db.write(batch, WriteOptions { sync: true }).map(|_| 1)?);
        }
        let count = |prefix: &str, limit: usize| {
            let mut entries = db.scan_prefix(prefix.as_bytes()).take(limit);
            entries.try_fold(0, |count, entry| entry.map(|_| count + 1))
        };
        Ok(match op {
            Op::Get(key) => db.get(key.as_bytes())?.is_some().into(),
            Op::Page(prefix, limit) => count(prefix, *limit as usize)?,
            Op::Scan(prefix) => count(prefix, usize::MAX)?,
            _ => unreachable!("it is not offered"),
        })
    }
}
