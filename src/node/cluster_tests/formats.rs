//! Which format a node chooses for its sstables.

use super::*;
use crate::testing::Host;
use beachdb_base::batch::WriteBatch;
use beachdb_env::OpenMode;
use beachdb_env::sim::SimClock;
use beachdb_sstable::{Compression, Table};

fn next_format(cluster: &mut Cluster, node: u64) -> u8 {
    next_sstable(cluster, node).format_version()
}

/// Fills several memtables, and returns the newest sstable.
fn next_sstable(cluster: &mut Cluster, node: u64) -> Table {
    let newest = |cluster: &Cluster| cluster.node(node).engine().table_numbers().into_iter().max();
    let before = newest(cluster);
    for _ in 0..100 {
        cluster.put(node, "key", &"v".repeat(1_000));
    }
    assert!(newest(cluster) > before);
    let number = newest(cluster).unwrap();
    let name = beachdb_engine::manifest::table_file_name(number);
    let path = std::path::Path::new("data/engine").join(name);
    let file = cluster.host(node).env().disk.open(&path, OpenMode::Read).unwrap();
    Table::open(file, number).unwrap()
}

fn only_flushes(config: &mut NodeConfig) {
    config.memtable_bytes = 16 << 10;
    config.compaction.automatic = false;
}

#[test]
fn format_follows_the_rows() {
    let (mut cluster, leader) = Cluster::with_leader(3, only_flushes);
    assert_eq!(next_format(&mut cluster, leader), 4);
    let (mut cluster, leader) = Cluster::upgraded(3, only_flushes);
    cluster.keep_old_rules(leader, true);
    assert_eq!(next_format(&mut cluster, leader), 1);
}

#[test]
fn default_compression_waits_for_dense_tables() {
    let new = (Cluster::with_leader(1, only_flushes), Compression::Lz4);
    let upgraded = (Cluster::upgraded(3, only_flushes), Compression::None);
    for ((mut cluster, leader), expected) in [new, upgraded] {
        cluster.driver(leader).node.machine_mut().compress_dense_tables();
        assert_eq!(next_sstable(&mut cluster, leader).compression(), expected);
    }
}

#[test]
fn timeline_begins_in_a_cluster_without_one() {
    let (mut cluster, _) = Cluster::created_with(WriteBatch::creation, 3, only_flushes);
    let leader = cluster.elect();
    assert_eq!(next_format(&mut cluster, leader), 3, "no clock has a date");
    for node in 1..=3 {
        cluster.crash(node, CrashKind::Process);
        let disk = cluster.host(node).disk.clone();
        *cluster.host_mut(node) = Host::new(SimClock::dated(1 << 40), disk, node);
        cluster.restart(node);
    }

    cluster.pass(5_000);
    let leader = cluster.elect();
    assert_eq!(next_format(&mut cluster, leader), 4);
    cluster.same_state();
}
