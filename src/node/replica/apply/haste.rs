//! [`Haste`]: skips the pause between entries of renewals while it would gather none.
//!
//! A client that renews its leases one by one sends each renewal right after the last reply. It
//! then waits for the whole pause, and no further renewal arrives. The leader recognizes such a
//! pause, and proposes the next entries at once.
//!
//! Haste ends with the first renewal that is not prompt, or with an entry without renewals. It also
//! ends after a number of entries, because only a further pause shows whether independent clients
//! have joined.

use beachdb_base::Nanos;

/// A renewal is *prompt* if it arrives at most this long after the last entry was applied.
const PROMPT_NS: u64 = 30_000_000;
/// The entries between two pauses.
const HASTY_ENTRIES: u32 = 256;

#[derive(Debug, Default)]
pub(super) struct Haste {
    /// When the last entry of the lease clock was proposed or applied.
    entry_at: Nanos,
    /// Whether a renewal for the next entry was not prompt.
    has_late_renewal: bool,
    entries_left: u32,
}

impl Haste {
    /// Whether the waiting renewals are to be proposed at once.
    pub const fn is_on(&self) -> bool {
        self.entries_left > 0 && !self.has_late_renewal
    }

    pub const fn renewal_arrived(&mut self, now: Nanos) {
        self.has_late_renewal |= now.since(self.entry_at) > PROMPT_NS;
    }

    /// An entry with renewals was proposed. `has_paused`: they have waited for a whole pause.
    pub const fn proposed(&mut self, now: Nanos, has_paused: bool) {
        self.entries_left = match (self.has_late_renewal, has_paused) {
            (true, _) => 0,
            (false, true) => HASTY_ENTRIES,
            (false, false) => self.entries_left.saturating_sub(1),
        };
        self.has_late_renewal = false;
        self.entry_at = now;
    }

    pub const fn applied(&mut self, now: Nanos) {
        self.entry_at = now;
    }
}
