//! The programs: beachctl, etcdctl, valkey-cli, and the offline commands.
//!
//! beachctl and valkey-cli read many operations from one script. etcdctl needs a process for each,
//! so it is measured only for the features that have few operations.

use super::{Run, text};
use crate::features::Pace;
use crate::op::{Op, TTL_SECONDS};
use crate::systems::{Kind, System};
use anyhow::{Context, Result, ensure};
use beachdb_client::LeaseId;
use std::fs::{self, File};
use std::process::{Command, Stdio};

/// The most operations of a workload that each get a process.
const MAX_PROCESSES: usize = 10;

pub fn offers(kind: Kind, pace: Pace, op: &Op, ops: usize) -> bool {
    if let Op::Command(command) = op {
        return !command.is_offline && line(kind, op, 0).is_some();
    }
    // A script is piped, so the lone form of its commands would only repeat the row.
    let is_repeated = pace == Pace::Lone && matches!(op, Op::Get(_));
    let has_process = kind != Kind::Etcd || ops <= MAX_PROCESSES;
    !is_repeated && has_process && line(kind, op, 0).is_some()
}

pub fn offers_offline(kind: Kind, op: &Op) -> bool {
    matches!(op, Op::Command(command) if command.is_offline) && line(kind, op, 0).is_some()
}

/// The arguments of the system's program, or a line of its script.
fn line(kind: Kind, op: &Op, mark: u64) -> Option<String> {
    let from = mark + 1;
    Some(match (kind, op) {
        (Kind::Valkey, _) => text::line(kind, op, mark)?.trim_end().to_owned(),
        (Kind::Etcd, Op::Command(command)) => command.etcdctl.clone()?,
        (Kind::Etcd, Op::Scan(prefix)) => format!("get --prefix {prefix}"),
        (Kind::Etcd, Op::Keys(prefix)) => format!("get --prefix {prefix} --keys-only"),
        (Kind::Etcd, Op::Count(prefix)) => format!("get --prefix {prefix} --count-only -w fields"),
        (Kind::Etcd, Op::LeaseKeys(id)) => format!("lease timetolive --keys {:x}", id.0),
        (Kind::Etcd, Op::Revoke(id)) => format!("lease revoke {:x}", id.0),
        (_, Op::DeletePrefix(prefix)) => format!("del --prefix {prefix}"),
        (_, Op::Leases) => "lease list".to_owned(),
        (Kind::Etcd, _) => return None,
        (_, Op::Command(command)) => command.ours.clone(),
        (_, Op::Put(key, value)) => format!("put {key} {value}"),
        (_, Op::Get(key)) => format!("get {key}"),
        (_, Op::MultiGet(keys)) => format!("mget {}", keys.join(" ")),
        (_, Op::Page(prefix, limit)) => format!("scan --prefix {prefix} --limit {limit}"),
        (_, Op::Scan(prefix)) => format!("scan --prefix {prefix}"),
        (_, Op::Keys(prefix)) => format!("keys {prefix}"),
        (_, Op::Count(prefix)) => format!("keys {prefix} --count"),
        (_, Op::Replay(prefix, events)) => {
            format!("watch --prefix {prefix} --from {from} --count {events}")
        }
        (_, Op::Grant(LeaseId::ZERO)) => format!("lease grant {TTL_SECONDS}s"),
        (_, Op::Renew(id)) => format!("lease renew {}", id.0),
        (_, Op::Revoke(id)) => format!("lease revoke {}", id.0),
        (_, Op::LeaseKeys(id)) => format!("lease show {}", id.0),
        (_, Op::Status) => "status".to_owned(),
        _ => return None,
    })
}

pub fn prepare<'a>(system: &'a System, ops: &[Op]) -> Result<Run<'a>> {
    let lines = ops.iter().map(|op| line(system.kind, op, system.mark).context("no command"));
    let lines: Vec<String> = lines.collect::<Result<_>>()?;
    let count = lines.len() as u64;

    let is_command = matches!(ops[0], Op::Command(_));
    let mut commands = Vec::new();
    if is_command || system.kind == Kind::Etcd || lines.len() <= MAX_PROCESSES {
        let is_offline = offers_offline(system.kind, &ops[0]);
        for line in lines {
            commands.push(command(system, &line, is_offline)?);
        }
    } else {
        let path = system.dir.path().join("script");
        fs::write(&path, lines.join("\n") + "\n")?;
        commands.push(command(system, "", false)?);
        commands[0].stdin(File::open(path)?);
    }
    Ok(Box::new(move || commands.into_iter().try_for_each(run).map(|()| count)))
}

pub fn beachctl(system: &System, line: &str) -> Result<()> {
    run(command(system, line, false)?)
}

fn command(system: &System, line: &str, is_offline: bool) -> Result<Command> {
    let mut words = line.split_whitespace();
    let endpoint = &system.endpoints[0];
    let (program, flags) = match system.kind {
        Kind::Etcd => ("etcdctl".into(), format!("--endpoints {endpoint} --command-timeout 60s")),
        Kind::Valkey => ("valkey-cli".into(), format!("-e -h {}", endpoint.replace(':', " -p "))),
        _ if is_offline => {
            (system.programs.join(words.next().context("no program")?), String::new())
        }
        _ => (system.programs.join("beachctl"), format!("--endpoints {endpoint} --timeout 60s")),
    };
    let mut command = Command::new(program);
    command.args(flags.split_whitespace()).current_dir(&system.dir).stdin(Stdio::null());
    for word in words {
        match word.strip_suffix("/*.sst") {
            Some(dir) => command.args(sstables(&system.dir.path().join(dir))?),
            None => command.arg(word),
        };
    }
    Ok(command)
}

fn sstables(dir: &std::path::Path) -> Result<Vec<std::path::PathBuf>> {
    let mut paths: Vec<_> = fs::read_dir(dir)?.map(|it| Ok(it?.path())).collect::<Result<_>>()?;
    paths.retain(|path| path.extension().is_some_and(|it| it == "sst"));
    Ok(paths)
}

fn run(mut command: Command) -> Result<()> {
    let output = command.stdout(Stdio::null()).output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
