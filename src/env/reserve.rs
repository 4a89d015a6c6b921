//! [`Reserve`]: disk space that is reserved for the operations that a full node must still be able
//! to do (pitfall 44): restart, accept deletes, flush, and compact.
//!
//! The owner measures the free space regularly, and accepts only deletes while it is *low*. This
//! ends automatically when the reserve plus one eighth is free; the additional eighth prevents
//! frequent changes. Space that the owner itself frees in the meantime is added to the reserve, so
//! that flushes and compactions can use it, but puts cannot.

/// Decides from measurements of the free space whether the disk counts as full.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reserve {
    bytes: u64,
    /// The bytes that the owner added to the reserve while space was low.
    added: u64,
    free_bytes: Option<u64>,
    is_low: bool,
    /// Free inodes, while there are too few.
    few_inodes: Option<u64>,
}

/// Several times the inodes that a flush, a compaction, and a new segment of the log need at the
/// same time.
const INODES: u64 = 64;

impl Reserve {
    /// A reserve of `bytes`; 0 = none.
    #[must_use]
    pub const fn new(bytes: u64) -> Self {
        Self { bytes, added: 0, free_bytes: None, is_low: false, few_inodes: None }
    }

    /// Changes the size. It counts from the next measurement on.
    pub const fn resize(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    /// Records that `free_bytes` are free on the disk.
    pub const fn measured(&mut self, free_bytes: u64) {
        let more = if self.is_low { self.bytes / 8 } else { 0 };
        let enough = self.bytes().saturating_add(more);
        self.is_low = free_bytes < enough;
        self.free_bytes = Some(free_bytes);
        if !self.is_low {
            self.added = 0;
        }
    }

    /// Records that `free` more files can be created; `None`: only space limits their number.
    pub fn measured_inodes(&mut self, free: Option<u64>) {
        let enough = if self.few_inodes.is_some() { INODES + INODES / 8 } else { INODES };
        self.few_inodes = free.filter(|free| self.bytes > 0 && *free < enough);
    }

    /// Records that the owner has freed `bytes` while space was low. They are part of the reserve
    /// until the shortage ends.
    pub const fn add(&mut self, bytes: u64) {
        self.added = self.added.saturating_add(bytes);
    }

    /// Restores the reserve's usual size, because the owner will not take the freed space back.
    pub const fn forget_added(&mut self) {
        self.added = 0;
    }

    /// Restores the usual size, because the added space is no longer needed. If the last
    /// measurement covers that size, the shortage ends without the additional eighth.
    pub fn cancel_added(&mut self) {
        self.added = 0;
        self.is_low &= self.free_bytes.is_some_and(|free| free < self.bytes);
    }

    /// Whether only deletes should be accepted.
    #[must_use]
    pub const fn is_low(&self) -> bool {
        self.is_low || self.few_inodes.is_some()
    }

    /// The free bytes at the last measurement.
    #[must_use]
    pub const fn free_bytes(&self) -> Option<u64> {
        self.free_bytes
    }

    /// The size of the reserve without what the owner has added.
    #[must_use]
    pub const fn usual_bytes(&self) -> u64 {
        self.bytes
    }

    /// The present size of the reserve.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes.saturating_add(self.added)
    }

    /// Why only deletes are accepted, if that is the case.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        if let Some(inodes) = self.lack_of_inodes() {
            return Some(inodes);
        }
        let free = self.free_bytes.filter(|_| self.is_low)?;
        Some(format!(
            "{free} bytes are free on the disk, and the last {} are reserved",
            self.bytes()
        ))
    }

    /// Why only deletes are accepted, if the cause is a lack of inodes.
    #[must_use]
    pub fn lack_of_inodes(&self) -> Option<String> {
        let inodes = self.few_inodes?;
        let free =
            self.free_bytes.map(|free| format!(", with {free} bytes of space")).unwrap_or_default();
        Some(format!(
            "{inodes} inodes are free on the disk{free}, and the last {INODES} are reserved; remove files of any \
             size from the disk"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_low_until_an_eighth_more_than_the_reserve_is_free() {
        let mut reserve = Reserve::new(800);
        let mut low_at = |free| {
            reserve.measured(free);
            reserve.is_low()
        };
        assert!(!low_at(800) && low_at(799) && low_at(800) && low_at(899));
        assert!(!low_at(900) && !low_at(800));
        reserve.measured(7);
        assert!(reserve.reason().unwrap().starts_with("7 bytes are free"));
        let mut none = Reserve::new(0);
        none.measured(0);
        assert_eq!(none.reason(), None);
    }

    #[test]
    fn reserve_is_low_without_inodes() {
        let mut reserve = Reserve::new(800);
        reserve.measured(5_000);
        let mut low_with = |inodes| {
            reserve.measured_inodes(inodes);
            reserve.is_low()
        };
        assert!(!low_with(None) && !low_with(Some(64)) && low_with(Some(63)) && low_with(Some(71)));
        let reason = reserve.reason().unwrap();
        assert!(reason.starts_with("71 inodes are free on the disk, with 5000 bytes"), "{reason}");
        reserve.measured_inodes(Some(72));
        assert_eq!(reserve.reason(), None);
    }

    #[test]
    fn what_the_owner_gives_back_does_not_end_it_and_is_free_when_it_ends() {
        let mut reserve = Reserve::new(800);
        reserve.measured(700);
        reserve.add(500);
        reserve.measured(1_399);
        assert!(reserve.reason().unwrap().contains("the last 1300"));
        reserve.measured(1_400);
        assert!(!reserve.is_low());
        reserve.measured(900);
        assert!(!reserve.is_low(), "the owner has taken them again");
    }
}
