//! `beachd rejoin`. The command explains what it means to give up a replica, and asks for
//! confirmation. It then runs [`beachdb_node::rejoin`], and prints the next steps.
//!
//! The plan and one question go to stdout; errors go to stderr. Without `--yes` it continues only
//! after `yes` on stdin. Exit codes: 0 done, 1 failed or not confirmed, 2 wrong usage.

use crate::commands::next_steps::Host;
use beachdb_base::NodeId;
use beachdb_base::shell::shell_path;
use beachdb_env::os::path_parser;
use beachdb_env::{Disk, Random};
use beachdb_node::{self as node, Rejoined, Stated};
use std::error::Error;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};

/// Longest answer that is read: a cluster's name and a line end fit.
const MAX_ANSWER_BYTES: u64 = 260;

/// Asks the user to type `word`, and returns whether they did.
pub(crate) fn is_confirmed(
    word: &str,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> io::Result<bool> {
    write!(out, "Type {word} to continue: ")?;
    out.flush()?;
    let mut answer = String::new();
    io::Read::take(input, MAX_ANSWER_BYTES).read_line(&mut answer)?;
    writeln!(out)?;
    Ok(answer.trim() == word)
}

/// The arguments of `beachd rejoin`.
#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(after_help = "\
Examples:
  beachd rejoin --data-dir /var/lib/beachd
  beachd rejoin --data-dir /var/lib/beachd --yes
  beachd rejoin --data-dir /var/lib/beachd --cluster-id beachdb --node-id 3

Nothing is deleted: the old data moves to DIR/damaged-<old incarnation>.
Exit codes: 0 done, 1 failed or not confirmed, 2 usage error.")]
pub struct RejoinArgs {
    /// Data directory; it must not be in use by a running beachd
    #[arg(long, env = "BEACHD_DATA_DIR", value_name = "DIR", value_parser = path_parser(), default_value = "./beachd-data")]
    pub data_dir: PathBuf,
    /// Name of the cluster; required if IDENTITY is lost or damaged, otherwise only checked
    #[arg(long, value_name = "NAME")]
    pub cluster_id: Option<String>,
    /// Number of this node; required if IDENTITY is lost or damaged, otherwise only checked
    #[arg(long, value_name = "N")]
    pub node_id: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Runs the command. `random` supplies the new incarnation.
pub fn run(
    args: &RejoinArgs,
    disk: &dyn Disk,
    random: &mut dyn Random,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<(), Box<dyn Error>> {
    explain(args, out)?;
    if !args.yes && !is_confirmed("yes", input, out)? {
        return Err("not confirmed: nothing was changed (answer `yes`, or use --yes)".into());
    }
    let stated = Stated { cluster_id: args.cluster_id.clone(), node_id: args.node_id.map(NodeId) };
    let done = node::rejoin(disk, &args.data_dir, random.next_u64(), &stated)?;
    report(&Host::of(disk, &args.data_dir, &done.identity).root, &done, out)?;
    Ok(())
}

fn explain(args: &RejoinArgs, out: &mut dyn Write) -> io::Result<()> {
    let dir = args.data_dir.display();
    writeln!(
        out,
        "\
The node in {dir} gives up its copy of the data and returns to its cluster as a new member.

- Its data moves to {dir}/damaged-<old incarnation>. Nothing is deleted, but the cluster loses writes that only this copy has.
- The node has no data and no vote until the leader has added it again and it has caught up.
- Never do this on half of the members or more, counting those that are down. Acknowledged writes could be lost.
- Do not do this on the only member of a cluster, because no other member has the data. Restore it from a backup instead.
"
    )
}

/// `root` is the data directory of the node.
fn report(root: &Path, done: &Rejoined, out: &mut dyn Write) -> io::Result<()> {
    let dir = shell_path(root);
    let identity = &done.identity;
    let node = identity.node_id;
    let incarnation = identity.incarnation;
    match &done.moved_to {
        Some(to) => {
            let to = to.display();
            writeln!(
                out,
                "The old data is in {to}. Remove it when the node votes again. If the disk has no space for old and new data, \
                 you may remove the old data earlier. First run beachctl doctor: all other nodes must be up and without damage."
            )?;
        }
        None => writeln!(
            out,
            "An earlier run has already moved the data, and there is no new data: nothing was moved."
        )?,
    }
    writeln!(
        out,
        "Node {node} of cluster {} is now incarnation {incarnation:016x}.

Next:
  beachd --data-dir {dir} …
      start this node with its usual settings; it waits to be added
  beachctl member replace {node}
      replace the old incarnation: the node joins as a learner, catches up, and becomes a voter. Use the --endpoints of
      members that are up",
        identity.cluster_id
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::sim::{SimDisk, SimRandom};
    use beachdb_node::Identity;

    fn disk() -> SimDisk {
        let disk = SimDisk::new(1);
        let identity = Identity {
            cluster_id: "beach".into(),
            node_id: NodeId(3),
            incarnation: 7,
            joining: false,
        };
        disk.write_file("data/IDENTITY", identity.encode().as_bytes());
        disk.write_file("data/raft/x.rlog", b"damaged");
        disk
    }

    fn command(disk: &SimDisk, yes: bool, mut input: &[u8]) -> (Result<(), String>, String) {
        let args = RejoinArgs { data_dir: "data".into(), cluster_id: None, node_id: None, yes };
        let mut out = Vec::new();
        let result = run(&args, disk, &mut SimRandom::new(5), &mut input, &mut out);
        (result.map_err(|e| e.to_string()), String::from_utf8(out).unwrap())
    }

    #[test]
    fn it_explains_and_does_nothing_without_a_yes() {
        for answer in [&b""[..], b"no\n", b"y\n", b"yes please\n", &[b'y'; 4096]] {
            let disk = disk();
            let (result, out) = command(&disk, false, answer);
            assert!(result.unwrap_err().starts_with("not confirmed: nothing was changed"));
            assert!(out.contains("Never do this on half of the members or more"), "{out}");
            assert!(disk.read_file("data/raft/x.rlog").is_some());
        }
    }

    #[test]
    fn a_yes_moves_the_data_and_names_the_new_incarnation_and_the_next_commands() {
        for (yes, answer) in [(true, &b""[..]), (false, b"yes\n")] {
            let disk = disk();
            let (result, out) = command(&disk, yes, answer);
            result.unwrap();
            assert!(disk.read_file("data/damaged-0000000000000007/raft/x.rlog").is_some());
            let text = String::from_utf8(disk.read_file("data/IDENTITY").unwrap()).unwrap();
            let incarnation = text.lines().find_map(|l| l.strip_prefix("incarnation ")).unwrap();
            let line = format!("Node 3 of cluster beach is now incarnation {incarnation}.");
            assert!(out.contains(&line), "{out}");
            assert!(out.contains("beachctl member replace 3"), "{out}");
        }
    }
}
