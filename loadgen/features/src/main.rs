//! Times each feature through each interface that offers it, beside etcd and Valkey.
//!
//! ```text
//!  features ─▶ a workload of `Op`s ─▶ an interface translates and sends them ─▶ a system
//!                                                      table ◀─ costs ◀─ meter ◀───┘
//! ```
//!
//! A feature is written once, in `features.rs`. An interface offers it if it can translate all of
//! its operations. A failed operation or a wrong number of results ends the run.

#![expect(clippy::disallowed_methods, reason = "a benchmark uses the real clock and files")]

mod features;
mod interfaces;
mod meter;
mod op;
mod systems;
mod table;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use features::{Feature, Inputs, Setting};
use interfaces::Interface;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use systems::{Kind, System};
use table::{Size, Table};

/// scripts/bench/features.sh passes the paths.
#[derive(Parser)]
struct Args {
    /// The directory with BeachDB's programs
    #[arg(long)]
    programs: PathBuf,
    /// The directory for the data, on the disk that is to be measured
    #[arg(long)]
    dir: PathBuf,
    /// The directory that scripts/certs.sh has filled
    #[arg(long)]
    certs: PathBuf,
    /// A cgroup with little memory. Without it, the rows with data beyond memory are left out
    #[arg(long)]
    cgroup: Option<PathBuf>,
    /// Measure everything this many times, and print medians
    #[arg(long, default_value = "1")]
    rounds: NonZeroUsize,
    /// The systems to measure
    #[arg(long, value_delimiter = ',', default_value = "beachd,db,etcd,valkey")]
    systems: Vec<Kind>,
    /// Measure only the features whose names contain one of these texts
    features: Vec<String>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut features = features::all();
    features.retain(|feature| {
        let is_named = args.features.iter().any(|text| feature.name.contains(text));
        let can_run = feature.setting != Setting::BeyondMemory || args.cgroup.is_some();
        can_run && (is_named || args.features.is_empty())
    });
    ensure!(!features.is_empty(), "no feature that can run here has such a name");

    // Clusters and large databases take long to prepare, so their features share one system.
    let shares_system =
        |a: &Feature, b: &Feature| a.setting == b.setting && a.setting != Setting::OneNode;
    let mut table = Table::default();
    let mut kinds = args.systems.clone();
    for round in 1..=args.rounds.get() {
        for group in features.chunk_by(shares_system) {
            eprintln!("round {round}: {}", group[0].name);
            for &kind in &kinds {
                measure_group(&args, kind, group, &mut table)?;
            }
        }
        kinds.reverse();
    }
    table.print();
    Ok(())
}

/// Measures some features on one new system, if it offers any of them.
fn measure_group(args: &Args, kind: Kind, group: &[Feature], table: &mut Table) -> Result<()> {
    let offered = |feature: &Feature| {
        let sample = feature.workload(Inputs::sample());
        let is_offered = |it: &Interface| it.offers(kind, feature, &sample.ops);
        Vec::from_iter(Interface::of(kind).iter().copied().filter(is_offered))
    };
    if group.iter().all(|feature| offered(feature).is_empty()) {
        return Ok(());
    }

    let mut system = System::start(args, kind, group[0].setting)?;
    for feature in group {
        for size in [Size::Small, Size::Large] {
            for (turn, interface) in offered(feature).into_iter().enumerate() {
                // Readers share their data. Each writer has keys of its own.
                let owner = if feature.is_read_only { 0 } else { turn };
                let workload = feature.workload(Inputs::new(feature, size, owner));
                let context = || format!("{}, {interface}, {kind:?}, {size:?}", feature.name);
                if owner == turn {
                    system.prepare(&workload).with_context(context)?;
                }

                let cost = interface.measure(&system, feature.pace, &workload);
                table.add(feature.name, kind, interface, size, cost.with_context(context)?);
            }
        }
    }
    Ok(())
}
