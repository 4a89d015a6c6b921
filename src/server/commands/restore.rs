//! `beachd restore` and `beachd verify`: the command line and the output. The work itself is in
//! [`beachdb_node::restore`](beachdb_node::restore()) and [`beachdb_node::verify_dir`].
//!
//! After a restore the daemon [runs](crate::run) with the new directory, except with `--no-start`.
//!
//! Results go to stdout, errors to stderr. Exit codes: 0 done, 1 failed or damaged, 2 wrong usage.

pub(crate) mod archives;
pub(crate) mod files;

use crate::commands::next_steps::Host;
use crate::config::files::is_file;
use crate::config::settings::{CLUSTER_ID, DATA_DIR, NODE_ID, RAFT_DIR, REVISION_JUMP};
use crate::config::start_plan::{Directory, StartPlan};
use crate::config::{Advertised, Config, Formation, Values};
use beachdb_archive::chain;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::limits::MAX_SPLIT_KEY_BYTES;
use beachdb_base::new_history::NewHistory;
use beachdb_base::region::Region;
use beachdb_base::shell::shell_path;
use beachdb_base::timeline::{Choice, Moment};
use beachdb_base::{ClusterUid, Membership, NodeId, RegionId};
use beachdb_engine::checkpoint::Description;
use beachdb_env::os::{self, path_parser};
use beachdb_env::{Disk, Env, Random};
use beachdb_node::{
    self as node, DirKind, Identity, RestoreError, RestoreOptions, RestorePlan, Restored,
};
use beachdb_node::{jump_warnings, lineage};
use clap::Arg;
use std::error::Error;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The arguments of `beachd restore`: all those of the daemon, because it continues as one.
#[derive(clap::Args, Debug, Default)]
#[command(
    mut_arg("cluster-id", |arg| {
        arg.help("Name of the new cluster; for a checkpoint, it must differ from the old name [default: beachdb]")
    }),
    mut_arg("data-dir", |arg| {
        arg.help("Data directory to create; it must be empty or not exist [default: ./beachd-data]")
    }),
    mut_arg("initial-cluster", |arg| {
        arg.help("Members of the new cluster, with this node first. It adds the others when they start on empty directories")
    }),
    // Refused here.
    mut_arg("join", |arg| arg.hide(true)),
    after_long_help = "\
Examples:
  beachd restore --from monday.backup --data-dir restored
  beachd restore --from monday.backup --data-dir restored --at 4711
  beachd restore --from archive --data-dir restored --at '10m ago'

To restore a checkpoint beside the running node, and to add a second member:
  beachctl checkpoint /backup/monday
  beachd restore --from /backup/monday --cluster-id beach-2 \\
         --data-dir /var/lib/beach-2 --listen 127.0.0.1:7500 \\
         --peer-listen 127.0.0.1:7501 --http 127.0.0.1:7502
  beachctl --endpoints 127.0.0.1:7500 member add 2=127.0.0.1:7601

The command checks all of its source, and leaves nothing after an error. By default, the revision \
jumps, so that clients read their keys again. During the restore, the ports are open, but the node \
does not reply to any request, not even to /healthz.

After the restore, the node runs like beachd with the same settings. To start it again later, omit \
`restore` and --from. Under systemd or in a container, run the command once with --no-start, and \
then start beachd.

If the command is interrupted, run it again. If it reports that the directory is not empty, the \
restore is complete.

Exit codes: 0 stopped by SIGTERM or SIGINT (with --no-start: done), 1 failed, 2 usage error."
)]
pub struct RestoreArgs {
    /// Backup file, archive, etcd backup, or checkpoint to restore; it is not changed. Pass -
    /// to read a backup from stdin
    #[arg(long, value_name = "PATH", value_parser = path_parser())]
    pub from: PathBuf,
    /// Only create the data directory, print how to start the node, and exit
    #[arg(long)]
    pub no_start: bool,
    /// For a region that was split after the checkpoint: drop its keys from KEY on, which belong to
    /// another region now
    #[arg(long, value_name = "KEY", value_parser = range_end)]
    pub range_end: Option<Box<[u8]>>,
    /// Read settings from this TOML file
    #[arg(long, env = "BEACHD_CONFIG", value_name = "FILE", value_parser = path_parser())]
    pub config: Option<PathBuf>,
    /// The settings.
    #[command(flatten)]
    pub settings: Values,
    /// Rewind the keys to this revision in the history, or to a time such as 2026-03-01T02:00Z or
    /// '10m ago'
    #[arg(long, value_name = "REVISION", value_parser = parse_moment, display_order = 0)]
    pub at: Option<Moment>,
    /// For an etcd backup whose writers have stopped: keep the history, so that watches continue
    #[arg(long, conflicts_with = "at", display_order = 0)]
    pub keep_revision: bool,
    /// Skip this many extra revisions. Use it if beachctl doctor or an earlier restore has
    /// recommended it
    #[arg(long, value_name = "COUNT", conflicts_with = "keep_revision", display_order = 0)]
    #[arg(value_parser = clap::value_parser!(u64).range(..NewHistory::MAX_BASE.0))]
    pub bump_revision: Option<u64>,
    /// Accept a copy of etcd's file member/snap/db. It has no checksum, and may lack the last
    /// writes
    #[arg(long, value_name = "BOOL", conflicts_with = "keep_revision", display_order = 0)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub skip_hash_check: Option<bool>,
}

pub(super) fn parse_moment(text: &str) -> Result<Moment, String> {
    Moment::parse(text, os::wall_clock().as_millis() as u64)
}

/// Reads a key with the escapes of `beachctl region list`.
pub(crate) fn range_end(text: &str) -> Result<Box<[u8]>, String> {
    let key = beachdb_proto::text::unescape(text.as_bytes()).map_err(|error| error.to_string())?;
    match (1..=MAX_SPLIT_KEY_BYTES).contains(&key.len()) && !key.starts_with(RESERVED_KEY_PREFIX) {
        true => Ok(key.into()),
        false => Err(format!("expected a key of 1 to {MAX_SPLIT_KEY_BYTES} bytes")),
    }
}

/// The arguments of `beachd verify`.
#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(arg = Arg::new("path").value_name("PATH").value_parser(path_parser()).help("Backup file, archive, or etcd backup; or a directory, as with --data-dir. Pass - to read a backup from stdin"))]
#[command(after_help = "\
Examples:
  beachd verify monday.backup
  beachd verify /var/lib/beachd-archive
  beachd verify --data-dir /var/lib/beachd

For an archive, the command prints the revisions and times that can be restored. For each damaged \
file, stderr shows the offset, the expected value, and the actual value. To check a running node, \
use beachctl verify.

Exit codes: 0 no damage, 1 damaged or unreadable, 2 usage error.")]
pub struct VerifyArgs {
    /// Data directory, embedded database, or checkpoint
    #[arg(long, env = "BEACHD_DATA_DIR", value_name = "DIR", value_parser = path_parser(), default_value = "./beachd-data")]
    pub data_dir: PathBuf,
}

/// The restore of a backup, an archive, a snapshot of etcd, or a checkpoint.
pub(super) struct Restore {
    pub plan: RestorePlan,
    pub options: RestoreOptions,
    /// The revision of the keys, after they were rewound.
    choice: Option<Choice>,
}

/// What a [`Restore`] has read.
pub(super) enum Source {
    /// A file or an archive, with its description.
    File(String),
    Checkpoint(Box<Restored>),
}

/// Where a [`Restore`] reports its progress.
#[derive(Clone, Copy)]
pub(super) enum Reporting {
    Stderr,
    /// The daemon starts afterwards.
    Log,
}

impl Restore {
    /// Takes the settings of the new cluster from `config`. `random` supplies the new incarnation
    /// and the cluster uid.
    pub fn new(from: &Path, config: &Config, at: &Advertised, random: &mut dyn Random) -> Self {
        let plan = RestorePlan {
            from: from.into(),
            range_end: None,
            data_dir: config.get(&DATA_DIR),
            cluster_id: config.get(&CLUSTER_ID),
            node_id: NodeId(config.get(&NODE_ID)),
            incarnation: random.next_u64(),
            cluster: ClusterUid::drawn(random.next_u64()),
            peer_address: at.peer.clone(),
            client_address: at.client.clone(),
        };
        let mut options = RestoreOptions::default();
        options.revision_jump = config.settings.find(&REVISION_JUMP);
        if let Formation::Together(members) = &config.formation {
            let others = members.iter().filter(|(node, _)| **node != plan.node_id);
            options.planned_voters = others.map(|(node, at)| (*node, at.clone())).collect();
        }
        Self { plan, options, choice: None }
    }

    /// Creates the data directory, and marks the uid in the plan with the source's lineage. Blocks.
    pub fn run(
        &mut self,
        env: &Env,
        random: &mut dyn Random,
        reporting: Reporting,
    ) -> Result<Source, RestoreError> {
        let Self { plan, options, choice } = self;
        let progress = match reporting {
            Reporting::Stderr => print_progress,
            Reporting::Log => log_progress,
        };
        let folders = chain::folders(&env.disk, &plan.from);
        let is_file = is_file(&*env.disk, &plan.from);
        if plan.range_end.is_some() && (is_file || !folders.is_empty()) {
            let why = "--range-end is only for the checkpoint of one region";
            return Err(RestoreError::of_source(&plan.from, why));
        }

        let source = if is_file {
            Source::File(files::restore(env, plan, options, random, progress, choice)?)
        } else if !folders.is_empty() {
            let (source, warnings) =
                archives::restore(env, folders, plan, options, progress, choice)?;
            for warning in warnings {
                match reporting {
                    Reporting::Stderr => print_progress(&format!("warning: {warning}")),
                    Reporting::Log => {
                        log::warn!("restore: the archive is incomplete cause={warning:?}")
                    }
                }
            }
            Source::File(source)
        } else {
            if matches!(reporting, Reporting::Log) {
                log::info!("restore: checking every block of the checkpoint from={:?}", plan.from);
            }
            // The restore reports a description that cannot be read.
            if let Ok(Description { origin: Some(origin), .. }) =
                Description::read(&*env.disk, &plan.from)
            {
                mark_lineage(plan, &origin.members.1);
            }
            Source::Checkpoint(node::restore(env, plan, options, choice)?.into())
        };

        // The note explains why a rewind has used its revision.
        if let Some(Choice { note: Some(note), .. }) = choice {
            match reporting {
                Reporting::Stderr => print_progress(note),
                Reporting::Log => log::warn!("restore: the keys are rewound note={note:?}"),
            }
        }
        warn_of_jump(env, &plan.data_dir, options);
        Ok(source)
    }
}

/// The log's own directory, if it has one.
#[must_use]
pub fn raft_dir(config: &Config) -> Option<PathBuf> {
    config.settings.find(&RAFT_DIR)
}

impl RestoreArgs {
    fn restore(&self, config: &Config, at: &Advertised, random: &mut dyn Random) -> Restore {
        let mut restore = Restore::new(&self.from, config, at, random);
        restore.plan.range_end = self.range_end.as_deref().map(<[u8]>::to_vec);
        match self.at {
            Some(Moment::Revision(seq)) => restore.options.at = Some(seq),
            Some(Moment::Time(unix_ms)) => restore.options.at_unix_ms = Some(unix_ms),
            None => {}
        }
        restore.options.keeps_revision = self.keep_revision;
        restore.options.skips_hash_check = self.skip_hash_check == Some(true);
        restore.options.bump_revision = self.bump_revision.unwrap_or(0);
        restore
    }
}

/// Runs `beachd restore --no-start`. `random` supplies the new incarnation and the cluster uid.
pub fn run(
    args: &RestoreArgs,
    config: &Config,
    env: &Env,
    random: &mut dyn Random,
    out: &mut dyn Write,
) -> Result<(), Box<dyn Error>> {
    let at = config.advertised(&config.addresses);
    let directory = Directory::read(&*env.disk, &config.settings);
    let start = StartPlan::new(config, &at, true, directory).map_err(io::Error::other)?;
    super::raft_dir::prepare(&*env.disk, random, config)?;
    if start.guards_early {
        crate::etcd_dir::guard(&*env.disk, &config.data_dir());
    }

    let mut restore = args.restore(config, &at, random);
    let source = restore.run(env, random, Reporting::Stderr)?;
    crate::etcd_dir::guard(&*env.disk, &config.data_dir());
    warn_of_lockout(env, config);
    match source {
        Source::File(source) => report_file(&restore, &source, out)?,
        Source::Checkpoint(done) => report_checkpoint(&*env.disk, &restore, &done, out)?,
    }
    Ok(())
}

fn report_file(restore: &Restore, source: &str, out: &mut dyn Write) -> io::Result<()> {
    let Restore { plan, options, choice } = restore;
    let RestorePlan { from, data_dir, node_id, cluster_id, .. } = plan;
    let (from, dir) = (from.display(), data_dir.display());
    let at = choice.as_ref().map(|choice| choice.seq).or(options.at);
    let revision = match (at, options.keeps_revision) {
        (Some(at), _) => format!("The keys are those of revision {at}. The revision jumps"),
        (None, true) => "The revision and the history continue".to_owned(),
        (None, false) => "The revision jumps, and older ones count as trimmed".to_owned(),
    };
    let others = match options.planned_voters.is_empty() {
        true => {
            "Restore no other node. Start the others on empty directories, and add them unless --initial-cluster lists them"
        }
        false => "Then start the other nodes on empty directories. This node adds them",
    };
    writeln!(
        out,
        "Restored {from}: {source}.
{revision}.
{dir} now belongs to node {node_id}, the only member of the new cluster {cluster_id}.

Next, start the node with the settings of this command. {others}."
    )
}

/// Prints a warning if the revision of the new cluster in `dir` jumps in an unusual way.
fn warn_of_jump(env: &Env, dir: &Path, options: &RestoreOptions) {
    if options.keeps_revision {
        return;
    }
    let further = node::hosted(&*env.disk, dir).unwrap_or_default();
    let further = further.into_iter().map(|region| node::region_dir(dir, region));
    for dir in std::iter::once(dir.to_path_buf()).chain(further) {
        for warning in jump_warnings(env, &dir, options) {
            print_progress(&format!("warning: {}: {warning}", dir.display()));
        }
    }
}

/// The same after a recovery.
pub(super) fn warn_of_recovery_jump(env: &Env, dir: &Path, fixed_jump: Option<u64>) {
    let mut options = RestoreOptions::default();
    options.revision_jump = fixed_jump;
    warn_of_jump(env, dir, &options);
}

/// Lets other nodes recognize that the new cluster comes from data with these members.
fn mark_lineage(plan: &mut RestorePlan, source: &Membership) {
    plan.cluster = lineage::descendant(plan.cluster, source.members().map(|it| it.replica));
}

/// Prints a warning if no admin could log in to the restored data. A node that starts logs it.
fn warn_of_lockout(env: &Env, config: &Config) {
    let has_client_ca = config.tls.client.as_ref().is_some_and(|port| port.client_ca.is_some());
    let logins = config.get(&crate::config::settings::AUTH);
    if let Some(advice) = node::lockout_advice(env, &config.data_dir(), logins, has_client_ca) {
        print_progress(&format!("warning: {advice}"));
    }
}

pub(super) fn log_progress(text: &str) {
    log::info!("restore: in progress state={text:?}");
}

/// A closed stderr is no reason to stop.
pub(super) fn print_progress(text: &str) {
    drop(writeln!(io::stderr(), "beachd: {text}"));
}

/// Runs the restore of a daemon that then starts. It reports to the log, because stdout is reserved
/// for the `ready` line.
pub(crate) fn before_start(
    args: &RestoreArgs,
    config: &Config,
    at: &Advertised,
    env: &Env,
    random: &mut dyn Random,
) -> Result<(), RestoreError> {
    let mut restore = args.restore(config, at, random);
    let source = restore.run(env, random, Reporting::Log)?;
    let RestorePlan { cluster_id, cluster, .. } = restore.plan;
    match source {
        Source::File(source) => log::info!(
            "restore: done, this node is the only member of a new cluster cluster={cluster_id} \
             uid={cluster} source={source:?}"
        ),
        Source::Checkpoint(done) => log::info!(
            "restore: done, this node is the only member of a new cluster cluster={cluster_id} \
             uid={cluster} from_cluster={} entry={} last_seq={} tables={} bytes={} linked={} \
             copied_bytes={}",
            done.origin.cluster_id,
            done.description.applied.0,
            done.description.last_seq,
            done.report.tables,
            done.report.bytes,
            done.linked,
            done.copied_bytes
        ),
    }
    Ok(())
}

fn report_checkpoint(
    disk: &dyn Disk,
    Restore { plan, options, .. }: &Restore,
    done: &Restored,
    out: &mut dyn Write,
) -> io::Result<()> {
    let Restored { description, origin, report, linked, copied_bytes, .. } = done;
    let (from, dir) = (plan.from.display(), plan.data_dir.display());
    let (index, seq) = (description.applied.0, description.last_seq);
    let RestorePlan { node_id: node, cluster_id: ref cluster, incarnation, .. } = *plan;
    let own = Identity { cluster_id: cluster.clone(), node_id: node, incarnation, joining: false };
    let Host { root, region, flags, warning } = Host::of(disk, &plan.data_dir, &own);
    let shortened = plan.range_end.is_some().then_some(RegionId::FIRST);
    let split = (done.region.range != Region::whole().range).then_some(done.region.id);
    let region = split.or(region).or(shortened);
    let root = shell_path(&root);
    let steps = steps_after_start(region, options);
    writeln!(
        out,
        "Checked {from}: {} sstables, {} bytes, no damage.
The checkpoint is from node {} of cluster {} and ends at entry {index} and sequence number {seq}.
{dir} now belongs to node {node}, the only member of the new cluster {cluster}, uid {}. Linked sstables: {linked}. Copied bytes: \
         {copied_bytes}.
{warning}
Next:
  beachd --data-dir {root}{flags} …
{steps}",
        report.tables, report.bytes, origin.replica.node, origin.cluster_id, plan.cluster
    )
}

fn steps_after_start(region: Option<RegionId>, options: &RestoreOptions) -> String {
    if region.is_none() && !options.planned_voters.is_empty() {
        return "      start the node, and start the other listed nodes on empty directories; it adds them"
            .to_owned();
    }
    let Some(region) = region else {
        return "      start the node; it becomes leader immediately
  beachctl member add N=HOST:PEERPORT
      add another node, started with an empty directory and --join; then run member promote N"
            .to_owned();
    };
    format!(
        "      start the node after you have restored all regions, or restart it; it runs all of them
  beachctl doctor
      check that no region is missing
  beachctl region add {region} --to N
      give another node a replica. Start a new node with an empty directory and --join, and add
      region 1 first, with --peer HOST:PEERPORT"
    )
}

/// Runs `beachd verify`.
pub fn verify(args: &VerifyArgs, env: &Env, out: &mut dyn Write) -> Result<(), Box<dyn Error>> {
    let dir: &Path = &args.data_dir;
    if is_file(&*env.disk, dir) {
        let damaged = |why| format!("{}: {why}", dir.display());
        let what = files::verify(env, dir, print_progress).map_err(damaged)?;
        return Ok(writeln!(out, "{} is {what}, no damage", dir.display())?);
    }
    let folders = chain::folders(&env.disk, dir);
    if !folders.is_empty() {
        return archives::verify(env, folders, out);
    }
    let (kind, report) = node::verify_dir(env, dir)?;
    if report.damaged > 0 {
        let mut faults = report.faults;
        let more = report.damaged.saturating_sub(faults.len() as u64);
        if more > 0 {
            faults.push(format!("and {more} more files"));
        }
        return Err(faults.join("\nbeachd: ").into());
    }
    let what = match kind {
        DirKind::Node => "a node's data directory",
        DirKind::Database => "an embedded database",
        DirKind::Checkpoint => "a checkpoint",
    };
    writeln!(
        out,
        "{} is {what}: {} sstables, {} log segments, {} bytes, no damage",
        dir.display(),
        report.tables,
        report.segments,
        report.bytes
    )?;
    Ok(())
}
