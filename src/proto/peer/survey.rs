//! SURVEY: asks a node about its cluster, and may ask it to found one. It replaces HELLO, so no
//! link arises. Layout: `proto-spec/peer.md`.

#![allow(missing_docs, reason = "the specification describes the fields")]

use crate::REPLY_BIT;
use crate::frame::{self, EncodeTooLarge, HEADER_BYTES, parse_header};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const OPCODE: u8 = 0x53;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    pub found: Option<Founding>,
    /// The restored node that looks for a rival.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asker: Option<Asker>,
    /// The members that the sender's data had, each with its incarnation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub source: Vec<(u64, u64)>,
    /// The hash of the sender's `--initial-cluster-token`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Asker {
    pub node: u64,
    pub incarnation: u64,
    /// The name of its cluster.
    pub cluster: String,
    /// Its peer address.
    pub address: String,
    /// The uid of its cluster, if it already serves clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving_uid: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Founding {
    /// The peer address of each member, by its number.
    pub members: BTreeMap<u64, String>,
    /// The encoded change that adds the first admin.
    pub admin: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SurveyReply {
    pub node: u64,
    pub cluster: String,
    pub uid: u64,
    pub state: String,
    /// It waits to be added, and no cluster has called it.
    pub is_free: bool,
    /// It has started too recently for all such calls to have arrived.
    pub is_listening: bool,
    pub has_leader: bool,
    pub voters: BTreeSet<u64>,
    /// The initial voters that do not vote yet.
    pub awaited: BTreeSet<u64>,
    pub requires_login: bool,
    pub has_certificate_logins: bool,
    /// `None` if the question had no asker, or if the node is too old to know that field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_rival: Option<bool>,
    /// Whether its cluster descends from the same data. `None` if the question had no source, or if
    /// the node is too old to know that field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_related: Option<bool>,
    /// The hash of its `--initial-cluster-token`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
}

impl Survey {
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
        encode(OPCODE, self, out)
    }

    /// Takes a complete frame whose checksum was checked.
    #[must_use]
    pub fn decode(frame: &[u8]) -> Option<Self> {
        decode(OPCODE, frame)
    }
}

impl SurveyReply {
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
        encode(OPCODE | REPLY_BIT, self, out)
    }

    /// Takes a complete frame whose checksum was checked.
    #[must_use]
    pub fn decode(frame: &[u8]) -> Option<Self> {
        decode(OPCODE | REPLY_BIT, frame)
    }
}

fn encode(opcode: u8, body: &impl Serialize, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
    let open = frame::begin(out, opcode, 0, 0, 0);
    serde_json::to_writer(&mut *out, body).expect("both bodies have a form in JSON");
    open.finish(out)
}

fn decode<T: DeserializeOwned>(opcode: u8, frame: &[u8]) -> Option<T> {
    let (header, body) = frame.split_first_chunk::<HEADER_BYTES>()?;
    if parse_header(header).opcode == opcode { serde_json::from_slice(body).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_without_an_asker_is_that_of_older_versions() {
        let mut bytes = Vec::new();
        Survey::default().encode(&mut bytes).unwrap();
        assert_eq!(&bytes[HEADER_BYTES..], br#"{"found":null}"#);
        assert_eq!(Survey::decode(&bytes), Some(Survey::default()));
    }
}
