//! [`ReadFaults`]: the last sstable that could not be read, for STATUS.

use beachdb_base::Nanos;

/// The last read error, until a check or a snapshot shows that it no longer applies.
#[derive(Debug, Default)]
pub(crate) struct ReadFaults {
    last: Option<(Nanos, String)>,
}

impl ReadFaults {
    /// An sstable could not be read, for a client or for another node. Both ask the next node, so
    /// only the log and STATUS report it.
    pub fn met(&mut self, now: Nanos, what: &str) {
        if self.last() != Some(what) {
            log::error!("sstables: cannot read an sstable, run beachctl doctor error={what:?}");
        }
        self.last = Some((now, what.to_owned()));
    }

    /// The last fault, unless a check that began later found all files sound.
    pub fn last(&self) -> Option<&str> {
        self.last.as_ref().map(|(_, what)| what.as_str())
    }

    /// A check that began at this time found all files sound.
    pub fn all_sound_since(&mut self, began: Nanos) {
        self.last.take_if(|(at, _)| *at <= began);
    }

    /// A snapshot replaced all sstables.
    pub fn forget(&mut self) {
        self.last = None;
    }
}
