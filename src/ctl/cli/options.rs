//! Options and values that several commands share.

use beachdb_base::NodeId;
use beachdb_base::address::{Address, AddressError};
use beachdb_base::units::parse_duration;
use clap::Args as ClapArgs;
use std::path::PathBuf;
use std::time::Duration;

/// The condition under which a key is written. If it does not hold, nothing is written and the exit
/// code is 1.
#[derive(ClapArgs, Debug)]
pub struct Conditions {
    /// Proceed only if the key does not exist
    #[arg(long, conflicts_with_all = ["if_exists", "if_seq"])]
    pub if_absent: bool,
    /// Proceed only if the key exists
    #[arg(long, conflicts_with = "if_seq")]
    pub if_exists: bool,
    /// Proceed only if the key has this sequence number, as printed by get --with-seq
    #[arg(long, value_name = "SEQ", value_parser = clap::value_parser!(u64).range(1..))]
    pub if_seq: Option<u64>,
}

/// What `load`, `import`, and `table load` have in common.
#[derive(ClapArgs, Debug)]
pub struct Sending {
    /// Maximum number of lines in a batch
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub batch_lines: u32,
    /// Maximum number of batches in flight [default: 8; always 1 with --exactly-once]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub pipeline: Option<u32>,
    /// Start at this line, and skip all earlier lines
    #[arg(long, default_value_t = 1, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
    pub resume_from: u64,
    /// Append a line to this file for each acknowledged batch
    #[arg(long, value_name = "FILE")]
    pub ack_log: Option<PathBuf>,
}

/// How long to wait for a node to catch up.
#[derive(ClapArgs, Debug, Clone, Copy)]
pub struct Wait {
    /// How long to wait until the node has caught up; progress is printed to stderr
    #[arg(long, value_parser = parse_duration, default_value = "10m")]
    pub wait: Duration,
}

/// A node and where its peers reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAt {
    /// Its number.
    pub node: u64,
    /// `HOST:PORT` of its peer port.
    pub address: String,
}

/// Reads `N=HOST:PORT`.
pub fn parse_node_at(text: &str) -> Result<NodeAt, AddressError> {
    let (NodeId(node), address) = Address::parse_node(text)?;
    Ok(NodeAt { node, address: address.to_string() })
}

/// Reads `HOST:PORT` of a peer port.
pub fn parse_address(text: &str) -> Result<String, AddressError> {
    Address::parse_remote(text).map(|address| address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_new_member_is_checked() {
        let added = NodeAt { node: 4, address: "10.0.0.4:7401".into() };
        assert_eq!(parse_node_at("4=10.0.0.4:7401"), Ok(added));
        for (text, why) in [
            ("4=10.0.0.4:7401;5=10.0.0.5:7401", "`;` after"),
            ("4=http://10.0.0.4:7401", "remove `http://`"),
            ("4=10.0.0.4:0", "port 0"),
            ("10.0.0.4:7401", "has no `=`"),
        ] {
            let error = parse_node_at(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert_eq!(parse_address("10.0.0.4:0"), Err(AddressError::PortZero));
    }
}
