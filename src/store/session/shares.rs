//! Equal shares of the [sessions](crate::session): whose session is evicted for a
//! new one.
//!
//! The first applicable rule determines the owners who may lose a session:
//! 1. Users who no longer exist.
//! 2. The new session's owner, if no other owner has at least two more sessions.
//! 3. The owners with the most sessions.
//!
//! All clients without a login count as one owner.
//!
//! Older versions evict without regard to the owner, and all replicas must evict the same session.
//! So the rules begin with a log entry, once several owners compete
//! for sessions.
//!
//! Normative: `proto-spec/sessions.md`, *Lifetime*.

use std::collections::{BTreeMap, BTreeSet};

/// The number of sessions of each owner who has any. The owner `None` has no login.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SessionCounts(BTreeMap<Option<Box<str>>, usize>);

impl SessionCounts {
    pub(crate) fn add(&mut self, owner: Option<&str>) {
        *self.0.entry(owner.map(Box::from)).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, owner: Option<&str>) {
        let owner = owner.map(Box::from);
        let count = self.0.get_mut(&owner).expect("each session is counted");
        *count -= 1;
        if *count == 0 {
            self.0.remove(&owner);
        }
    }

    pub(crate) fn owners(&self) -> usize {
        self.0.len()
    }

    /// The owners who may lose a session to a new one of `owner`. Each of them has a session.
    pub fn losers(
        &self,
        owner: Option<&str>,
        exists: impl Fn(&str) -> bool,
    ) -> BTreeSet<Option<&str>> {
        let most = self.0.values().copied().max().unwrap_or(0);
        // The number of the first rule that names an owner.
        let rule = |name: Option<&str>, count: usize| match name {
            Some(name) if !exists(name) => 1,
            _ if name == owner && count + 1 >= most => 2,
            _ if count == most => 3,
            _ => 4,
        };
        let ranked = || self.0.iter().map(|(name, count)| (name.as_deref(), *count));
        let first = ranked().map(|(name, count)| rule(name, count)).min();
        let losers = ranked().filter(|(name, count)| Some(rule(*name, *count)) == first);
        losers.map(|(name, _)| name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The losers among owners with these numbers of sessions. The user `gone` does not exist.
    fn losers(owners: &[(Option<&str>, usize)], new: Option<&str>) -> Vec<String> {
        let mut counts = SessionCounts::default();
        for (owner, sessions) in owners {
            (0..*sessions).for_each(|_| counts.add(*owner));
        }
        let losers = counts.losers(new, |name| name != "gone");
        losers.into_iter().map(|name| name.unwrap_or("no login").to_owned()).collect()
    }

    /// Guarantee: S6
    #[test]
    fn largest_share_loses() {
        let ann = Some("ann");
        let bob = Some("bob");
        let eve = Some("eve");
        assert_eq!(losers(&[(ann, 1), (eve, 7)], eve), ["eve"]);
        assert_eq!(losers(&[(ann, 4), (eve, 3)], eve), ["eve"], "she would have as many");
        assert_eq!(losers(&[(ann, 5), (eve, 3)], eve), ["ann"]);
        assert_eq!(losers(&[(ann, 1), (bob, 1)], eve), ["ann", "bob"]);
        assert_eq!(losers(&[(ann, 1), (None, 7)], ann), ["no login"]);
        assert_eq!(losers(&[(Some("gone"), 1), (eve, 7)], eve), ["gone"]);
    }
}
