//! [`Expectations`]: what the settings of a node say about its cluster.
//!
//! Addresses are reused, and most clusters have the default name. So neither shows that a caller
//! belongs to the cluster that the operator has meant.

use super::{Call, Flags, HelloExtensions};
use beachdb_base::address::Address;
use beachdb_base::hash::key_hash;

/// A setting that is absent expects nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Expectations {
    token: Option<u64>,
    name: Option<u64>,
    flags: Flags,
    others: Vec<String>,
    /// The peer address and the name of each member in etcd's `--initial-cluster`.
    names: Vec<(String, u64)>,
}

/// The form in which a token or a name is sent.
pub(crate) fn hash_of(text: &str) -> u64 {
    key_hash(text.as_bytes())
}

/// Whether both values are present, and differ.
fn differ(one: Option<u64>, other: Option<u64>) -> bool {
    one.is_some() && other.is_some() && one != other
}

fn is_same_address(one: &str, other: &str) -> bool {
    let normal = |text: &str| Address::parse(text).map(|it| it.normal()).ok();
    let one = normal(one);
    one.is_some() && one == normal(other)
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
        let flags = if is_founder { Flags::Founder } else { Flags::Joiner };
        Self { token: token.map(hash_of), name: Some(hash_of(name)), flags, ..self }
    }

    /// Adds the name that etcd's `--initial-cluster` gives the member at `address`.
    pub fn add_name(&mut self, address: &str, name: &str) {
        self.names.push((address.to_owned(), hash_of(name)));
    }

    /// The remarks of an invitation to `address`. The list names only the initial voters of a
    /// restored cluster, because it may be outdated for later members.
    #[must_use]
    pub fn invitation(&self, call: Call, address: &str) -> HelloExtensions {
        if call != Call::InvitationWithClaim {
            return HelloExtensions::default();
        }
        HelloExtensions { name: self.name_at(address), ..HelloExtensions::default() }
    }

    /// The hash of the name that the list gives this address.
    #[must_use]
    pub fn name_at(&self, address: &str) -> Option<u64> {
        let (_, name) = self.names.iter().find(|(at, _)| is_same_address(at, address))?;
        Some(*name)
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

    pub(super) const fn flags(&self) -> Flags {
        self.flags
    }

    /// Whether the caller means a node of another cluster. Without two tokens, the names decide.
    pub(super) fn is_foreign(&self, extensions: HelloExtensions) -> bool {
        if self.token.is_some() && extensions.token.is_some() && !extensions.is_mixed {
            return self.has_other_token(extensions.token);
        }
        differ(self.name, extensions.name)
    }

    /// Whether the caller has this node's name for the called member.
    pub(super) fn is_named(&self, extensions: HelloExtensions) -> bool {
        self.name.is_some() && self.name == extensions.name
    }

    pub(super) fn lists(&self, address: &str) -> bool {
        self.others.iter().any(|other| is_same_address(other, address))
    }
}
