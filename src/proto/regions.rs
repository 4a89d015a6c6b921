//! The reply to REGIONS, and the commands of ADMIN about regions. Normative:
//! `proto-spec/regions.md`.

use super::body::{BodyError, bad};
use super::request::put_admin;
use super::text::{self, escaped};
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::limits::{MAX_REGION, MAX_SPLIT_KEY_BYTES};
use beachdb_base::region::{KeyRange, Region, RegionMap};
use beachdb_base::{LogIndex, NodeId, RegionId};
use serde_json::{Value, json};

const RESERVE: u8 = 11;
const CHECK_SPLIT: u8 = 12;
const SPLIT: u8 = 13;
const HOST: u8 = 14;
const DROP: u8 = 15;
const LOCATE: u8 = 16;
/// Where the content of ADMIN begins.
const CONTENT_AT: usize = 16;

/// A command of ADMIN about regions. `beachctl region` sends them in the right order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegionRequest<'a> {
    /// Region 1 issues a new region number, which is greater than this one. The reply has it as its
    /// last sequence number.
    Reserve(RegionId),
    /// The node checks whether it could take part in a split at this key. It flushes its memtables.
    /// The two sequence numbers of the reply are the bytes of its sstables before the key, and of
    /// all its sstables.
    CheckSplit(&'a [u8]),
    /// The region gives its keys from `key` on to a new region.
    Split {
        /// The first key of the child.
        key: &'a [u8],
        /// A number that was reserved for this split.
        child: RegionId,
        /// The node that campaigns first in the child; 0 = the parent's leader.
        leader: NodeId,
    },
    /// The node's process starts an empty replica of this region, which waits to be added. Nothing
    /// happens if it has a replica already.
    Host(RegionId),
    /// The replica with this incarnation is no longer a member. It stops, and its files are
    /// deleted.
    Drop(u64),
    /// The region stores this [record](Region::encode) of another region.
    Locate(&'a [u8]),
}

impl<'a> RegionRequest<'a> {
    /// Appends the whole body of ADMIN.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Reserve(above) => put_admin(out, RESERVE, above.0, b""),
            Self::CheckSplit(key) => put_admin(out, CHECK_SPLIT, 0, key),
            Self::Split { key, child, leader } => {
                put_admin(out, SPLIT, child.0, &[&leader.0.to_be_bytes(), key].concat());
            }
            Self::Host(region) => put_admin(out, HOST, region.0, b""),
            Self::Drop(incarnation) => put_admin(out, DROP, incarnation, b""),
            Self::Locate(record) => put_admin(out, LOCATE, 0, record),
        }
    }

    /// Reads the number and the content of ADMIN; `None` if `kind` is not about regions.
    pub(super) fn decode(
        kind: u8,
        number: u64,
        content: &'a [u8],
    ) -> Result<Option<Self>, BodyError> {
        let (numbers, expected) = match kind {
            RESERVE => (0..=MAX_REGION, "a region number of at most 256"),
            SPLIT | HOST => (1..=MAX_REGION, "a region number from 1 to 256"),
            CHECK_SPLIT | LOCATE => (0..=0, "0"),
            DROP => (0..=u64::MAX, "an incarnation"),
            _ => return Ok(None),
        };
        if !numbers.contains(&number) {
            return Err(bad("number", 8, expected, number));
        }
        Ok(Some(match (kind, content.split_first_chunk()) {
            (CHECK_SPLIT, _) => Self::CheckSplit(split_key(content)?),
            (SPLIT, Some((leader, key))) => {
                let leader = NodeId(u64::from_be_bytes(*leader));
                Self::Split { key: split_key(key)?, child: RegionId(number), leader }
            }
            (LOCATE, _) if Region::decode(content).is_ok() => Self::Locate(content),
            (RESERVE, _) if content.is_empty() => Self::Reserve(RegionId(number)),
            (HOST, _) if content.is_empty() => Self::Host(RegionId(number)),
            (DROP, _) if content.is_empty() => Self::Drop(number),
            _ => return Err(bad("content", CONTENT_AT, "that of this command", content.len())),
        }))
    }
}

fn split_key(key: &[u8]) -> Result<&[u8], BodyError> {
    if key.is_empty() || key.len() > MAX_SPLIT_KEY_BYTES || key.starts_with(RESERVED_KEY_PREFIX) {
        return Err(bad(
            "key",
            CONTENT_AT,
            "1 to 1024 bytes, without the reserved prefix",
            key.len(),
        ));
    }
    Ok(key)
}

/// The reply to REGIONS.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RegionsReply {
    /// The node that answers.
    pub node: NodeId,
    /// The region of this port; `None` while its replica is new.
    pub region: Option<RegionId>,
    /// The regions of which the node's process has a replica.
    pub hosted: Vec<RegionId>,
    /// All regions that the node knows.
    pub map: RegionMap,
}

impl RegionsReply {
    /// The document.
    #[must_use]
    pub fn to_json(&self) -> String {
        let regions: Vec<Value> = self.map.by_key().into_iter().map(region_json).collect();
        let Self { node, region, hosted, .. } = self;
        json!({"schema": 1, "node": node, "region": region, "hosted": hosted, "regions": regions})
            .to_string()
    }

    /// Reads the document; `None` if it is not one.
    #[must_use]
    pub fn from_json(document: &str) -> Option<Self> {
        let document: Value = serde_json::from_str(document).ok()?;
        let regions = document["regions"].as_array()?.iter().map(region_of_json);
        let hosted = document["hosted"].as_array()?.iter().map(|id| id.as_u64().map(RegionId));
        Some(Self {
            node: NodeId(document["node"].as_u64()?),
            region: document["region"].as_u64().map(RegionId),
            hosted: hosted.collect::<Option<_>>()?,
            map: regions.collect::<Option<Vec<Region>>>()?.iter().collect(),
        })
    }
}

/// A region's record as JSON. Keys are text with escapes.
#[must_use]
pub fn region_json(region: &Region) -> Value {
    let Region { id, range, epoch, members_at, addresses, leader } = region;
    json!({
        "region": id, "start": escaped(&range.start), "end": escaped(&range.end), "epoch": epoch,
        "members_at": members_at, "leader": leader, "addresses": addresses,
    })
}

fn region_of_json(record: &Value) -> Option<Region> {
    let key = |name: &str| text::unescape(record[name].as_str()?.as_bytes()).ok();
    let addresses = record["addresses"].as_array()?.iter().map(|at| at.as_str().map(str::to_owned));
    Some(Region {
        id: RegionId(record["region"].as_u64()?),
        range: KeyRange { start: key("start")?, end: key("end")? },
        epoch: record["epoch"].as_u64()?,
        members_at: LogIndex(record["members_at"].as_u64()?),
        addresses: addresses.collect::<Option<_>>()?,
        leader: record["leader"].as_str()?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_document_round_trips_any_key() {
        let start: Vec<u8> = (0..=255).chain("é\"\\ ".bytes()).collect();
        let region = Region {
            id: RegionId(2),
            range: KeyRange::new(&start, b""),
            epoch: 1,
            members_at: LogIndex(7),
            addresses: vec!["a:7500".into(), "b:7500".into()],
            leader: "b:7500".into(),
        };
        let map = [Region::whole(), region].iter().collect();
        let reply = RegionsReply { node: NodeId(3), region: None, hosted: vec![RegionId(2)], map };
        assert_eq!(RegionsReply::from_json(&reply.to_json()), Some(reply));
    }
}
