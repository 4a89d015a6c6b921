//! `beachd recover --force-new-cluster`. The command shows a node's data and the possible loss, and
//! asks for confirmation. It then runs the [`beachdb_node::Recovery`], and prints the next steps.
//!
//! The plan and one question go to stdout; errors go to stderr. Without `--yes` it continues only
//! after the cluster's name on stdin. Exit codes: 0 done, 1 failed or not confirmed, 2 wrong usage.

use crate::commands::next_steps::Host;
use crate::commands::rejoin::is_confirmed;
use beachdb_base::address::{Address, AddressError};
use beachdb_base::new_history::NewHistory;
use beachdb_base::shell::shell_path;
use beachdb_base::{ClusterUid, Member, NodeId, ReplicaId};
use beachdb_env::os::path_parser;
use beachdb_env::{Disk, Env, Random};
use beachdb_node::{CLUSTER_ID_RULE, Identity, NewCluster, Recovery, RecoveryPlan, is_cluster_id};
use std::error::Error;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};

const CUT_LOG: &str = "\
THE LOG OF THIS NODE WAS CUT SHORT
- The writes after its last entry are lost, even if they were acknowledged. Use a complete copy or another member if one exists.";

const NOT_CONFIRMED: &str =
    "not confirmed: nothing was changed (answer with the cluster's name, or use --yes)";

/// The arguments of `beachd recover`.
#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(after_long_help = "\
Examples:
  beachd recover --data-dir /var/lib/beachd --force-new-cluster
  beachd recover --force-new-cluster --yes --new-cluster-id beachdb-2

The command shows its plan, and asks for confirmation. To compare survivors, only show the plan:
  beachd recover --data-dir /var/lib/beachd --force-new-cluster </dev/null

Use this ONLY if a majority of the voters is permanently lost, or if the log of a single node was \
cut short. Choose the survivor whose last entry has the highest term; if several have that term, \
choose the one with the highest index. Acknowledged writes can be lost. Never start the other \
members with their old data again.

Exit codes: 0 done, 1 failed or not confirmed, 2 usage error.")]
pub struct RecoverArgs {
    /// Data directory; it must not be in use by a running beachd
    #[arg(long, env = "BEACHD_DATA_DIR", value_name = "DIR", value_parser = path_parser(), default_value = "./beachd-data")]
    pub data_dir: PathBuf,
    /// Remove all other members, and form a new cluster with the data of this node
    #[arg(long, required = true)]
    pub force_new_cluster: bool,
    /// New name for the cluster, so that it refuses nodes and clients of the old cluster
    #[arg(long, value_name = "NAME", value_parser = cluster_id)]
    pub new_cluster_id: Option<String>,
    /// Number of this node; required, with --new-cluster-id, if IDENTITY is lost or damaged,
    /// otherwise only checked
    #[arg(long, value_name = "N")]
    pub node_id: Option<u64>,
    /// Address that clients are redirected to [default: unchanged]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub advertise: Option<String>,
    /// Address that other nodes connect to [default: unchanged]
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub advertise_peer: Option<String>,
    /// Delete KEY and all later keys; use this if the replica missed a split that gave them to
    /// another region
    #[arg(long, value_name = "KEY", value_parser = crate::commands::restore::range_end)]
    pub range_end: Option<Box<[u8]>>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Skip this many revisions, instead of a jump to a revision that follows the time of day
    #[arg(long, env = "BEACHD_REVISION_JUMP", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u64).range(NewHistory::FIXED_JUMPS.0..=NewHistory::FIXED_JUMPS.1))]
    pub revision_jump: Option<u64>,
}

fn cluster_id(text: &str) -> Result<String, String> {
    is_cluster_id(text).then(|| text.to_owned()).ok_or_else(|| CLUSTER_ID_RULE.to_owned())
}

fn address(text: &str) -> Result<String, AddressError> {
    Address::parse_remote(text).map(|address| address.to_string())
}

/// Runs the command. `random` supplies the new incarnation.
pub fn run(
    args: &RecoverArgs,
    env: &Env,
    random: &mut dyn Random,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<(), Box<dyn Error>> {
    super::raft_dir::check_link(&*env.disk, &args.data_dir)?;
    let request = NewCluster {
        cluster_id: args.new_cluster_id.clone(),
        node_id: args.node_id.map(NodeId),
        peer_address: args.advertise_peer.clone(),
        client_address: args.advertise.clone(),
        range_end: args.range_end.as_deref().map(<[u8]>::to_vec),
    };
    let fresh = (random.next_u64(), ClusterUid::drawn(random.next_u64()));
    let recovery = Recovery::prepare(env, &args.data_dir, fresh, &request)?;
    let recovery = recovery.with_lineage().with_fixed_jump(args.revision_jump);
    explain(&args.data_dir, recovery.plan(), out)?;
    if recovery.is_log_cut() {
        writeln!(out, "{CUT_LOG}\n")?;
    }
    if !args.yes && !is_confirmed(&recovery.plan().identity.cluster_id, input, out)? {
        return Err(NOT_CONFIRMED.into());
    }
    let plan = recovery.carry_out()?;
    super::restore::warn_of_recovery_jump(env, &args.data_dir, args.revision_jump);
    report(&*env.disk, &args.data_dir, &plan, out)?;
    Ok(())
}

fn explain(dir: &Path, plan: &RecoveryPlan, out: &mut dyn Write) -> io::Result<()> {
    let dir = dir.display();
    let node = plan.before.node;
    let cluster = &plan.identity.cluster_id;
    writeln!(out, "Node {node} in {dir} becomes the only member of a new cluster, {cluster}.\n")?;
    if plan.resumed {
        writeln!(out, "  An earlier run was interrupted; this run continues it.\n")?;
    }
    let role = plan
        .role
        .map_or("NOT A MEMBER: this node was removed, and may lack all later writes", |r| r.name());
    writeln!(out, "  was        incarnation {:016x}, {role}", plan.before.incarnation)?;
    writeln!(out, "  becomes    incarnation {:016x}, the only voter", plan.identity.incarnation)?;
    let old = plan.old_cluster;
    let from = if old.is_none() || plan.resumed { String::new() } else { format!(", not {old}") };
    writeln!(out, "  cluster    {cluster}, uid {}{from}", plan.cluster)?;
    if let Some(end) = &plan.range_end {
        writeln!(out, "  deletes    its keys from {} on", end.escape_ascii())?;
    }
    let mut what = "forgets";
    for Member { replica, role, peer_address, .. } in plan.others.members() {
        let ReplicaId { node, incarnation } = replica;
        let role = role.name();
        let at = if peer_address.is_empty() { "" } else { " at " };
        writeln!(
            out,
            "  {what:<10} node {node}, incarnation {incarnation:016x}, {role}{at}{peer_address}"
        )?;
        what = "";
    }
    if plan.others.is_empty() {
        writeln!(
            out,
            "  forgets    no other member: according to its log, this node is the only member and already has a quorum"
        )?;
    }
    let first = plan.first;
    let (last, term) = plan.last;
    let committed = plan.committed;
    let above = last.0.saturating_sub(committed.0);
    writeln!(
        out,
        "  log        entries {first} to {last}; the last entry has term {term}; highest term seen: {}
  committed  at least up to entry {committed}; the {above} later entries may or may not be committed

RISKS FOR YOUR DATA
- Acknowledged writes can be lost: those that the other members acknowledged and this node never received.
- The {above} entries after {committed} become committed, even if they were never acknowledged to a client.
- Choose the survivor whose last entry has the highest term; if several have that term, the one with the highest index.
- The other members must never be started on their old data again: together they could continue the old cluster, with
  different data. Wipe each one, or run beachd rejoin on it. The new cluster refuses them with WRONG_CLUSTER, even if it has
  the same name, because its uid is different.
- This cannot be undone. Copy {dir} first if there is enough space.
",
        plan.highest
    )
}

fn report(disk: &dyn Disk, dir: &Path, plan: &RecoveryPlan, out: &mut dyn Write) -> io::Result<()> {
    let Identity { node_id: node, incarnation, cluster_id: cluster, .. } = &plan.identity;
    let Host { root, region, flags, warning } = Host::of(disk, dir, &plan.identity);
    let steps = match region {
        None => format!(
            "  beachd rejoin --data-dir …
      run this on each of the other old members, or start them with an empty directory and --join. If the cluster has a new
      name, use an empty directory and --cluster-id {cluster}
  beachctl member add N=HOST:PEERPORT
      add each of them again, and promote each after it has caught up"
        ),
        Some(region) => format!(
            "  beachctl doctor
      each region has its own majority; recover the others that have lost theirs
  beachd rejoin --data-dir …
      run this on the directory of region {region} on each of its other old members, or start them
      with an empty data directory and --join
  beachctl region add {region} --to N
      add each of them again; for the first region of an empty node, add --peer HOST:PEERPORT"
        ),
    };
    writeln!(
        out,
        "Node {node} of cluster {cluster} is now incarnation {incarnation:016x}, and the only voter. The cluster's uid is {}.
{warning}
Next:
  beachd --data-dir {}{flags} …
      start the node with its other settings as before; it becomes leader immediately
  beachctl scan
      check the data
{steps}",
        plan.cluster,
        shell_path(&root)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::OpenMode;
    use beachdb_env::sim::{self, SimRandom};
    use beachdb_node::testing::Driver;
    use beachdb_node::{Node, NodeConfig};

    fn world() -> Env {
        let (env, sim) = sim::env(1);
        let node = Node::open(NodeConfig::new("data", "beach", NodeId(3), 7), env.clone()).unwrap();
        Driver::new(node, &sim).settle();
        env
    }

    fn command(env: &Env, yes: bool, mut input: &[u8]) -> (Result<(), String>, String) {
        let args = RecoverArgs {
            range_end: None,
            data_dir: "data".into(),
            force_new_cluster: true,
            new_cluster_id: None,
            node_id: None,
            advertise: Some("h:1".into()),
            advertise_peer: None,
            yes,
            revision_jump: None,
        };
        let mut out = Vec::new();
        let result = run(&args, env, &mut SimRandom::new(5), &mut input, &mut out);
        (result.map_err(|e| e.to_string()), String::from_utf8(out).unwrap())
    }

    fn files(env: &Env) -> Vec<(String, Vec<u8>)> {
        let read = |path: String| {
            let file = env.disk.open(path.as_ref(), OpenMode::Read).unwrap();
            let mut bytes = vec![0; file.len().unwrap() as usize];
            file.read_exact_at(0, &mut bytes).unwrap();
            (path, bytes)
        };
        let in_dir = |dir: &'static str| {
            let list = env.disk.list(dir.as_ref()).unwrap();
            list.into_iter().filter(|e| !e.is_dir).map(move |e| format!("{dir}/{}", e.name))
        };
        ["data", "data/raft", "data/engine"].into_iter().flat_map(in_dir).map(read).collect()
    }

    /// Guarantee: B7
    #[test]
    #[ignore = "long"]
    fn it_shows_what_can_be_lost_and_does_nothing_without_the_clusters_name() {
        for answer in [&b""[..], b"no\n", b"yes\n", b"beac\n", &[b'y'; 4096]] {
            let env = world();
            let before = files(&env);
            let (result, out) = command(&env, false, answer);
            assert!(result.unwrap_err().starts_with("not confirmed: nothing was changed"));
            for part in ["Acknowledged writes can be lost", "incarnation 0000000000000007, voter"] {
                assert!(out.contains(part), "{part} in\n{out}");
            }
            assert!(files(&env) == before, "byte for byte");
        }
    }

    #[test]
    #[ignore = "long"]
    fn the_clusters_name_is_a_yes_and_it_says_what_comes_next() {
        for (yes, answer) in [(true, &b""[..]), (false, b"beach\n")] {
            let env = world();
            let (result, out) = command(&env, yes, answer);
            result.unwrap();
            let node = Node::open(NodeConfig::new("data", "beach", NodeId(3), 8), env).unwrap();
            let me = node.replica();
            assert_ne!(me.incarnation, 7);
            assert_eq!(node.raft().membership().replica(me).unwrap().client_address, "h:1");
            let line =
                format!("Node 3 of cluster beach is now incarnation {:016x}", me.incarnation);
            let uid = node.cluster();
            assert!(out.contains(&format!("The cluster's uid is {uid}.")), "{out}");
            assert_ne!(uid, NodeConfig::new("data", "beach", NodeId(3), 7).new_cluster);
            assert!(out.contains(&line) && out.contains("beachctl member add"), "{out}");
        }
    }

    #[test]
    fn addresses_and_names_that_cannot_be_are_wrong_usage() {
        for good in ["h:1", "127.0.0.1:7400", "[::1]:65535"] {
            assert_eq!(address(good).as_deref(), Ok(good));
        }
        for bad in ["", "h", ":1", "h:", "h:0", "h:65536", "h h:1"] {
            address(bad).unwrap_err();
        }
        cluster_id("two words").unwrap_err();
    }
}
