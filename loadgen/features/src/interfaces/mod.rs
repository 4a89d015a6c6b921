//! [`Interface`]: the ways to send an [`Op`], and the threads and tasks that send them.

mod aio;
mod blocking;
mod commands;
mod db;
mod frames;
mod grpc;
mod json;
mod text;

pub use commands::beachctl;
pub use grpc::{leader, revision};

use crate::features::{Feature, Pace, Setting, Workload};
use crate::meter::{self, Cost};
use crate::op::Op;
use crate::systems::{Kind, System};
use anyhow::{Result, ensure};
use std::fmt;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The number of threads or tasks of [`Pace::Crowd`].
pub const CROWD: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Interface {
    Frames,
    /// BeachDB's text protocol, or Valkey's.
    Text,
    /// The crate `etcd-client`.
    Grpc,
    Json,
    /// beachctl, etcdctl, or valkey-cli.
    Ctl,
    Blocking,
    Async,
    Db,
    Offline,
}

/// Sends the operations through connections that are already open, and returns the number of items.
type Run<'a> = Box<dyn FnOnce() -> Result<u64> + 'a>;

/// A client that needs a thread for each operation in flight.
trait Caller: Send {
    fn call(&mut self, op: &Op) -> Result<u64>;
}

/// A client whose clones share a connection.
trait AsyncCaller: Clone + Send + 'static {
    fn call(&mut self, op: &Op) -> impl Future<Output = Result<u64>> + Send;
}

impl Interface {
    /// The interfaces of a system.
    pub const fn of(kind: Kind) -> &'static [Self] {
        use Interface::{Async, Blocking, Ctl, Db, Frames, Grpc, Json, Offline, Text};
        match kind {
            Kind::Beachd => &[Frames, Text, Grpc, Json, Ctl, Blocking, Async, Offline],
            Kind::Db => &[Db],
            Kind::Etcd => &[Grpc, Json, Ctl, Offline],
            Kind::Valkey => &[Text, Ctl],
        }
    }

    /// The interface that a user of the peer would use instead.
    pub const fn at(self, peer: Kind) -> Option<Self> {
        match (peer, self) {
            (Kind::Etcd, Self::Frames | Self::Text | Self::Blocking | Self::Async) => {
                Some(Self::Grpc)
            }
            (Kind::Etcd, Self::Grpc | Self::Json | Self::Ctl | Self::Offline) => Some(self),
            (Kind::Valkey, Self::Frames | Self::Text) => Some(Self::Text),
            (Kind::Valkey, Self::Ctl) => Some(self),
            _ => None,
        }
    }

    /// Whether the client is a part of BeachDB, so that its CPU time counts too.
    pub const fn is_our_client(self) -> bool {
        !matches!(self, Self::Frames | Self::Text | Self::Grpc | Self::Json)
    }

    /// Whether it can send these operations of the feature to such a system.
    pub fn offers(self, kind: Kind, feature: &Feature, ops: &[Op]) -> bool {
        let has_setting = match feature.setting {
            Setting::OneNode => true,
            Setting::ThreeNodesWithTls => matches!(self, Self::Grpc | Self::Blocking | Self::Async),
            Setting::BeyondMemory => matches!(self, Self::Frames | Self::Grpc),
        };
        let has_pace = match self {
            Self::Frames | Self::Text => true,
            Self::Ctl => feature.pace != Pace::Crowd,
            _ => feature.pace != Pace::Piped,
        };
        let has_op = |op: &Op| match self {
            Self::Frames => frames::offers(op),
            Self::Text => text::line(kind, op, 0).is_some(),
            Self::Grpc => grpc::offers(op),
            Self::Json => json::request(op, 0).is_some(),
            Self::Ctl => commands::offers(kind, feature.pace, op, ops.len()),
            Self::Blocking => blocking::offers(op),
            Self::Async => aio::offers(op),
            Self::Db => db::offers(op),
            Self::Offline => commands::offers_offline(kind, op),
        };
        has_setting && has_pace && ops.iter().all(has_op)
    }

    pub fn measure(self, system: &System, pace: Pace, workload: &Workload) -> Result<Cost> {
        let run = self.connect(system, pace, &workload.ops)?;
        meter::measure(&system.pids(), system.dir.path(), || {
            let (items, expected) = (run()?, workload.items);

            // A command reports a failure by its exit code. A list may include earlier leases.
            let is_right = match (self, &workload.ops[0]) {
                (Self::Ctl | Self::Offline, _) => true,
                (_, Op::Leases) => items >= expected,
                _ => items == expected,
            };
            ensure!(is_right, "the results have {items} items instead of {expected}");
            Ok(())
        })
    }

    pub fn connect<'a>(self, system: &'a System, pace: Pace, ops: &'a [Op]) -> Result<Run<'a>> {
        let clients = if pace == Pace::Crowd { CROWD } else { 1 };
        match self {
            Self::Frames if pace == Pace::Piped => frames::Frames::connect(system)?.pipe(ops),
            Self::Text if pace == Pace::Piped => text::Text::connect(system)?.pipe(ops),
            Self::Frames => in_threads(clients, ops, || frames::Frames::connect(system)),
            Self::Text => in_threads(clients, ops, || text::Text::connect(system)),
            Self::Json => in_threads(clients, ops, || json::Json::connect(system)),
            Self::Blocking => in_threads(clients, ops, || blocking::Blocking::connect(system)),
            Self::Db => in_threads(clients, ops, || Ok(db::Embedded(system))),
            Self::Grpc => in_tasks(system, clients, ops, grpc::Grpc::connect(system)),
            Self::Async => in_tasks(system, clients, ops, aio::Aio::connect(system)),
            Self::Ctl | Self::Offline => commands::prepare(system, ops),
        }
    }
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Frames => "frames",
            Self::Text => "text",
            Self::Grpc => "gRPC",
            Self::Json => "JSON",
            Self::Ctl => "beachctl",
            Self::Blocking => "blocking client",
            Self::Async => "async client",
            Self::Db => "Db",
            Self::Offline => "offline",
        })
    }
}

fn in_threads<'a, C: Caller + 'a>(
    threads: usize,
    ops: &'a [Op],
    connect: impl Fn() -> Result<C>,
) -> Result<Run<'a>> {
    let callers: Vec<C> = (0..threads).map(|_| connect()).collect::<Result<_>>()?;
    Ok(Box::new(move || {
        std::thread::scope(|scope| {
            let spawn = |(first, mut caller): (usize, C)| {
                let share = ops.iter().skip(first).step_by(threads);
                scope.spawn(move || share.map(|op| caller.call(op)).sum::<Result<u64>>())
            };
            let running = Vec::from_iter(callers.into_iter().enumerate().map(spawn));
            running.into_iter().map(|thread| thread.join().expect("a client has panicked")).sum()
        })
    }))
}

fn in_tasks<'a, C: AsyncCaller>(
    system: &'a System,
    tasks: usize,
    ops: &[Op],
    connect: impl Future<Output = Result<C>>,
) -> Result<Run<'a>> {
    let caller = system.runtime.block_on(connect)?;
    let ops: Arc<[Op]> = ops.into();
    Ok(Box::new(move || {
        let mut running = JoinSet::new();
        for first in 0..tasks {
            let (mut caller, ops) = (caller.clone(), Arc::clone(&ops));
            let share = async move {
                let mut items = 0;
                for op in ops.iter().skip(first).step_by(tasks) {
                    items += caller.call(op).await?;
                }
                Ok(items)
            };
            running.spawn_on(share, system.runtime.handle());
        }
        system.runtime.block_on(running.join_all()).into_iter().sum()
    }))
}

/// Writes all `requests` to a socket, while `receive` reads the replies.
fn pipe(
    mut socket: &std::net::TcpStream,
    requests: &[u8],
    receive: impl FnOnce() -> Result<u64>,
) -> Result<u64> {
    std::thread::scope(|scope| {
        // If the write fails, so does the read.
        scope.spawn(move || std::io::Write::write_all(&mut socket, requests));
        receive()
    })
}
