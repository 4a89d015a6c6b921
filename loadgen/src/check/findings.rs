//! [`Findings`]: the violations that a check has found.

/// Number of violations that are described in words. All are counted.
const TOLD_MAX: usize = 10;

/// The violations found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Findings {
    pub(super) count: u64,
    pub(super) told: Vec<String>,
}

impl Findings {
    pub(super) fn add(&mut self, what: impl FnOnce() -> String) {
        self.count += 1;
        if self.told.len() < TOLD_MAX {
            self.told.push(what());
        }
    }
}
