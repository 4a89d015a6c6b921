//! The JSON documents of a node.
//!
//! | request | type |
//! |---|---|
//! | STATUS, MEMBERS | [`Status`], [`MembersStatus`] |
//! | STATS | [`Stats`] |
//! | USERS | [`UsersStatus`] |
//! | TRACE | [`SlowLog`], [`Explanation`], [`Clients`] |
//! | MONITOR | [`Monitor`] |
//!
//! `proto-spec/status.md` and `proto-spec/admin-and-users.md` define the fields. The node writes
//! STATUS, STATS, MEMBERS, and USERS with the types of this module. [`Engine`] and the types for
//! TRACE and MONITOR have only the fields that `beachctl` uses, and a test in `server` compares
//! them with what the node writes.
//!
//! A reader may be older or newer than the node, so:
//! - Unknown fields are ignored. [`Document`] keeps them for output.
//! - A word, such as a role or a state, is a string. A new word is therefore no error.
//! - A missing figure never becomes 0. It is `None`, or an error if every release writes it.
//!   Only a figure that no reader uses has `#[serde(default)]`.
//! - A new field must be an `Option`, or a collection with `#[serde(default)]`.

#![allow(missing_docs, reason = "the specification defines each field")]

mod requests;
mod stats;
mod status;
mod users;

pub use requests::*;
pub use stats::*;
pub use status::*;
pub use users::*;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::ops::Deref;

/// A typed document and the JSON from which it was read. It dereferences to `T`, and it serializes
/// as that JSON, including the fields that `T` does not have.
#[derive(Clone, Debug)]
pub struct Document<T> {
    typed: T,
    json: Value,
}

impl<T: DeserializeOwned> Document<T> {
    /// Fails if `json` lacks a required field, or has a field of the wrong type.
    pub fn new(json: Value) -> serde_json::Result<Self> {
        Ok(Self { typed: T::deserialize(&json)?, json })
    }
}

impl<T> Document<T> {
    /// The document with all its fields.
    #[must_use]
    pub const fn json(&self) -> &Value {
        &self.json
    }
}

impl<T> Deref for Document<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Document<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::new(Value::deserialize(from)?).map_err(D::Error::custom)
    }
}

impl<T> Serialize for Document<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn later_fields_and_words_are_kept() {
        let member = json!({
            "node": 2, "incarnation": "ab", "role": "witness", "peer_address": "b:2",
            "client_address": "b:1", "progress": null, "zone": "west",
        });
        let json = json!({"role": "observer", "members": [member], "weather": {"wind": 3}});
        let status = Document::<Status>::new(json.clone()).unwrap();
        assert_eq!(status.role.as_deref(), Some("observer"));
        assert!(!status.members[0].is_voter() && !status.members[0].is_learner());
        assert_eq!(json!(status), json);
    }

    #[test]
    fn missing_figure_is_never_zero() {
        let status = Document::<Status>::new(json!({})).unwrap();
        assert_eq!((status.commit, status.lag()), (None, None));
        let error = Document::<Status>::new(json!({"log": {"live_bytes": 7}})).unwrap_err();
        assert_eq!(error.to_string(), "missing field `last_index`");
    }

    #[test]
    fn stall_total_includes_later_reasons() {
        let stalls = json!({
            "memtables_ms": 1, "level0_ms": 2, "debt_ms": 4, "space_ms": 8, "followers_ms": 16,
            "tide_ms": 32, "worst": "tide",
        });
        assert_eq!(Stalls::deserialize(stalls).unwrap().total_ms(), 63);
    }
}
