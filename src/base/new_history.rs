//! [`NewHistory`]: the numbers with which a restored or recovered cluster continues.
//!
//! Clients keep revisions and session ids of the lost cluster, and perhaps of an earlier restore
//! that the backup knows nothing about. The time of day is all that two restores share, so the
//! first revision comes from the *revision clock*:
//!
//! ```text
//!  revision │                        ╱ the revision clock
//!           │                     ╱●━━━━  second restore
//!           │             ╱●━━━━━━        first restore
//!           │     ╱
//!           │━━━━━━━━━━━━                 the original cluster
//!           └──────────────────────────▶ time
//! ```
//!
//! The clock must outrun a cluster, but Lua's cjson writes only 14 digits of a number. At 200,000
//! revisions a second, the clock has at most 14 digits until the year 2041.
//!
//! A bump or a split puts a history ahead of the clock. Its data records this *lead*, and each
//! restore of that data keeps it.
//!
//! Programs that keep revisions in 32 bits need a [fixed jump](NewHistory::fixed) instead.
//!
//! Layout: `proto-spec/batch.md`, *New history*.

use crate::batch::FLAG_NEW_HISTORY;
use crate::hash::key_hash;
use crate::limits::RECOVERED_SEQ_STEP;
use crate::{ClusterUid, Membership, SequenceNumber};
use byteorder::{BigEndian, ByteOrder};
use bytes::Bytes;

/// The start of the year 2026 in Unix time. An earlier time is wrong.
const EPOCH_MS: u64 = 1_767_225_600_000;
/// December 2026. No history recorded its clock before this time.
const FIRST_RECORD_MS: u64 = 1_796_083_200_000;
const REVISIONS_PER_MS: u64 = 200;
/// The first revision that Lua's cjson rounds.
const FIFTEEN_DIGITS: u64 = 100_000_000_000_000;
/// The first revision that does not fit into a signed integer of 32 bits.
const BEYOND_32_BITS: u64 = 1 << 31;
/// This value of the clock marks a fixed jump. No real reading is so low.
const FIXED: u64 = 1;
/// The smallest jump. In an upgraded cluster, the rows of the entry itself take numbers.
const MIN_JUMP: u64 = 4_096;
/// The lowest offset of session ids, and the number of different offsets.
const SESSION_OFFSETS: u64 = 1 << 46;

/// The choices of the node that has restored or recovered a cluster. The first entry of the new
/// cluster carries them to all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NewHistory {
    /// The reading of the revision clock; 0 if the time was unknown.
    clock: u64,
    bump: u64,
    session_offset: u64,
}

impl NewHistory {
    /// The highest revision to which a restore jumps. A cluster then stays below 2^53, up to which
    /// floating-point numbers are exact.
    pub const MAX_BASE: SequenceNumber = SequenceNumber(1 << 52);
    /// The smallest and the largest fixed jump.
    pub const FIXED_JUMPS: (u64, u64) = (MIN_JUMP, RECOVERED_SEQ_STEP);
    pub(crate) const BYTES: usize = 24;

    /// For a cluster that begins at the Unix time `wall_ms`, and skips `bump` further revisions.
    #[must_use]
    pub fn new(cluster: ClusterUid, wall_ms: Option<u64>, bump: u64) -> Self {
        let random = key_hash(&cluster.0.to_le_bytes());
        Self {
            clock: wall_ms.map_or(0, Self::clock_at),
            bump: bump.min(Self::MAX_BASE.0),
            session_offset: SESSION_OFFSETS + random % SESSION_OFFSETS,
        }
    }

    /// Ignores the clock, and skips `jump` revisions after `last`, in addition to the bump.
    /// `with_lead` is the function that applies [`NewHistory::after`] for the data.
    #[must_use]
    pub fn fixed(self, last: SequenceNumber, jump: u64, with_lead: impl Fn(Self) -> Self) -> Self {
        // Each replica adds the lead, so the entry must leave it out.
        let lead = with_lead(Self { clock: FIXED, bump: 0, ..self }).bump;
        let bump = (last.0 + jump + self.bump).saturating_sub(FIXED + lead);
        Self { clock: FIXED, bump: bump.min(Self::MAX_BASE.0), ..self }
    }

    /// The history that follows this one at the Unix time `wall_ms`. It is `None` if this one does
    /// not follow the clock, or if the clock has not advanced. The bump has become the lead.
    #[must_use]
    pub fn renewed(self, wall_ms: u64) -> Option<Self> {
        let clock = Self::clock_at(wall_ms);
        (FIXED < self.clock && self.clock < clock).then_some(Self { clock, bump: 0, ..self })
    }

    /// The reading of the revision clock at a Unix time. Before the epoch, it only counts
    /// milliseconds.
    #[must_use]
    pub fn clock_at(wall_ms: u64) -> u64 {
        let before = RECOVERED_SEQ_STEP + wall_ms.min(EPOCH_MS);
        let since = wall_ms.saturating_sub(EPOCH_MS).saturating_mul(REVISIONS_PER_MS);
        before.saturating_add(since).min(Self::MAX_BASE.0)
    }

    /// The reading of the revision clock; 0 if the time was unknown.
    #[must_use]
    pub const fn clock(self) -> u64 {
        self.clock
    }

    /// Adds the lead of the previous history, which skipped to `base` at this reading of the clock.
    #[must_use]
    pub fn after(self, base: SequenceNumber, clock: u64) -> Self {
        if self.clock == 0 {
            return self;
        }
        let lead = base.0.saturating_sub(clock.max(Self::clock_at(FIRST_RECORD_MS)));
        Self { bump: self.bump + lead, ..self }
    }

    /// The last revision that is skipped, if the data ends at `last`.
    #[must_use]
    pub fn base(self, SequenceNumber(last): SequenceNumber) -> SequenceNumber {
        SequenceNumber(if self.clock == 0 {
            last + RECOVERED_SEQ_STEP + self.bump
        } else if self.clock + self.bump < last {
            // The sum grows with each restore, until the clock has passed the data.
            last + self.clock.max(MIN_JUMP)
        } else {
            (self.clock + self.bump).max(last + MIN_JUMP)
        })
    }

    /// What the operator must know about the jump from `last`, if it is unusual.
    #[must_use]
    pub fn warning(self, last: SequenceNumber) -> Option<String> {
        let base = self.base(last);
        let mut warnings = Vec::new();
        if self.clock > FIXED && self.clock + self.bump < last.0 {
            warnings.push(format!(
                "the clock of this machine is behind the data, so the revision jumps far ahead. If \
                 the clock is wrong, correct it, and restore again before clients connect. \
                 Otherwise, a later restore of this or older data needs --bump-revision {last}"
            ));
        } else if (FIXED + 1..Self::clock_at(EPOCH_MS)).contains(&self.clock) {
            warnings.push(
                "the clock of this machine is before 2026, so the new revisions may be lower than \
                 those of an earlier restore. Correct it, and restore again before clients connect"
                    .to_owned(),
            );
        }
        if base.0 >= FIFTEEN_DIGITS {
            warnings.push(
                "the new revisions have more than 14 digits, which Lua clients such as APISIX \
                 round. Check the clock of this machine, and --bump-revision"
                    .to_owned(),
            );
        }
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }

    /// The warning for a jump from `last` after which revisions no longer fit into 32 bits.
    #[must_use]
    pub fn width_warning(self, last: SequenceNumber) -> Option<String> {
        let base = self.base(last);
        if last.0 >= BEYOND_32_BITS || base.0 < BEYOND_32_BITS {
            return None;
        }
        Some(format!(
            "the revision jumps from {last} to {base} or more, which breaks programs that keep \
             revisions in 32 bits. For such programs, restore the original data with a smaller \
             --revision-jump, or set BEACHD_REVISION_JUMP"
        ))
    }

    /// The number that is added to a log index to get the id of a session.
    #[must_use]
    pub const fn session_offset(self) -> u64 {
        self.session_offset
    }

    /// The first entry of the new cluster, which has these members.
    #[must_use]
    pub fn to_entry(self, members: &Membership) -> Bytes {
        let mut entry = members.to_entry().to_vec();
        entry[1] |= FLAG_NEW_HISTORY;
        for number in [self.clock, self.bump, self.session_offset] {
            entry.extend(number.to_be_bytes());
        }
        entry.into()
    }

    /// Each number is cut to its limit, so that no entry can cause an overflow.
    pub(crate) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        Self {
            clock: BigEndian::read_u64(bytes).min(Self::MAX_BASE.0),
            bump: BigEndian::read_u64(&bytes[8..]).min(Self::MAX_BASE.0),
            session_offset: BigEndian::read_u64(&bytes[16..]).min(2 * SESSION_OFFSETS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchRef;

    const YEAR_MS: u64 = 31_557_600_000;

    fn at(wall_ms: u64) -> NewHistory {
        NewHistory::new(ClusterUid(7), Some(wall_ms), 0)
    }

    /// Guarantee: B3
    #[test]
    fn later_restore_of_an_older_backup_jumps_further() {
        let first = at(EPOCH_MS + YEAR_MS).base(SequenceNumber(9_000_000));
        let second = at(EPOCH_MS + YEAR_MS + 1_000).base(SequenceNumber(5));
        assert_eq!(second.0 - first.0, 200_000);
    }

    /// Guarantee: B3
    #[test]
    fn restores_keep_the_lead_of_their_data() {
        let now = EPOCH_MS + YEAR_MS;
        let bumped = NewHistory::new(ClusterUid(7), Some(now), 2_000_000);
        let base = bumped.base(SequenceNumber(5));
        // The clock passes the data after 10 s.
        for seconds in 1..20 {
            let next = at(now + seconds * 1_000).after(base, bumped.clock());
            assert_eq!(next.base(base.next()).0, base.0 + seconds * 200_000);
            assert_eq!(next.warning(base.next()), None);
        }
    }

    #[test]
    fn late_clock_still_jumps_and_warns() {
        let last = at(EPOCH_MS + YEAR_MS).base(SequenceNumber(5));
        for wrong in [0, EPOCH_MS + YEAR_MS / 2] {
            assert!(at(wrong).base(last).0 >= last.0 + RECOVERED_SEQ_STEP);
            assert!(at(wrong + 1).base(last) > at(wrong).base(last));
            assert!(at(wrong).warning(last).unwrap().contains("is behind the data"));
        }
    }

    #[test]
    fn revisions_have_14_digits_until_2041() {
        let last = SequenceNumber(5);
        assert_eq!(at(EPOCH_MS + 15 * YEAR_MS).warning(last), None);
        assert!(at(EPOCH_MS + 16 * YEAR_MS).warning(last).unwrap().contains("14 digits"));
        assert_eq!(at(u64::MAX).base(last), NewHistory::MAX_BASE);
    }

    #[test]
    fn fixed_jump_ignores_the_clock_and_the_lead() {
        let now = at(EPOCH_MS + YEAR_MS);
        for (last, earlier_base) in [(5, 0), (1 << 45, 1 << 45)] {
            let last = SequenceNumber(last);
            let with_lead = |it: NewHistory| it.after(SequenceNumber(earlier_base), FIXED);
            let fixed = now.fixed(last, 1_000_000, with_lead);
            assert_eq!(with_lead(fixed).base(last).0, last.0 + 1_000_000);
            assert_eq!(with_lead(fixed).warning(last), None);
            assert_eq!((fixed.width_warning(last), fixed.renewed(u64::MAX)), (None, None));
        }
        assert!(now.width_warning(SequenceNumber(5)).unwrap().contains("--revision-jump"));
    }

    #[test]
    fn entry_round_trips() {
        let history = NewHistory::new(ClusterUid(7), Some(EPOCH_MS), 9);
        let entry = history.to_entry(&Membership::new());
        assert_eq!(BatchRef::parse(&entry).unwrap().new_history(), Some(history));
        for len in 0..entry.len() {
            BatchRef::parse(&entry[..len]).unwrap_err();
        }
    }
}
