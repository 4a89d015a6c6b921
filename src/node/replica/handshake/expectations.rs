//! [`Expectations`]: what the settings of a node say about its cluster.
//!
//! Addresses are reused, and most clusters have the default name. So neither shows that a caller
//! belongs to the cluster that the operator has meant.

use super::Remarks;
use beachdb_base::address::Address;
use beachdb_base::hash::key_hash;

/// A setting that is absent expects nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Expectations {
    token: Option<u64>,
    name: Option<u64>,
    is_founder: bool,
    others: Vec<String>,
}

/// The form in which a token or a name is sent.
pub(crate) fn hash_of(text: &str) -> u64 {
    key_hash(text.as_bytes())
}

/// Whether both values are present, and differ.
fn differ(one: Option<u64>, other: Option<u64>) -> bool {
    one.is_some() && other.is_some() && one != other
}

impl Expectations {
    /// For a node whose `--initial-cluster` has other members at these peer addresses.
    #[must_use]
    pub fn listing(others: Vec<String>) -> Self {
        Self { others, ..Self::default() }
    }

    /// Adds etcd's `--name` and `--initial-cluster-token`. The node `is_founder` unless its
    /// `--initial-cluster-state` is `existing`.
    #[must_use]
    pub fn of_etcd(self, name: &str, token: Option<&str>, is_founder: bool) -> Self {
        Self { token: token.map(hash_of), name: Some(hash_of(name)), is_founder, ..self }
    }

    /// The hash of the token.
    #[must_use]
    pub const fn token(&self) -> Option<u64> {
        self.token
    }

    /// The peer addresses of the other listed members.
    #[must_use]
    pub fn others(&self) -> &[String] {
        &self.others
    }

    /// Whether both nodes have a token, and these differ.
    #[must_use]
    pub fn has_other_token(&self, token: Option<u64>) -> bool {
        differ(self.token, token)
    }

    /// As in etcd, the token of a node that joins has no meaning.
    pub(super) const fn is_founder(&self) -> bool {
        self.is_founder
    }

    /// Whether the caller means a node of another cluster. Without two tokens, the names decide.
    pub(super) fn is_foreign(&self, remarks: Remarks) -> bool {
        if self.token.is_some() && remarks.token.is_some() {
            return self.has_other_token(remarks.token);
        }
        differ(self.name, remarks.name)
    }

    /// Whether the caller has this node's name for the called member.
    pub(super) fn is_named(&self, remarks: Remarks) -> bool {
        self.name.is_some() && self.name == remarks.name
    }

    pub(super) fn lists(&self, address: &str) -> bool {
        let normal = |text: &str| Address::parse(text).map(|it| it.normal()).ok();
        let address = normal(address);
        address.is_some() && self.others.iter().any(|other| normal(other) == address)
    }
}
