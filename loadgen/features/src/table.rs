//! [`Table`]: the costs of all rounds, and the rows that compare them.

use crate::interfaces::Interface;
use crate::meter::Cost;
use crate::systems::Kind;
use std::collections::BTreeMap;

/// A row is as bad with this ratio to Valkey, or with this growth, as with etcd's CPU time.
const TOLERATED_RATIO: f64 = 2.0;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Size {
    Small,
    Large,
}

impl Size {
    pub const fn factor(self) -> usize {
        match self {
            Self::Small => 1,
            Self::Large => 10,
        }
    }
}

/// The costs of each round, by feature, system, interface, and size.
#[derive(Default)]
pub struct Table(BTreeMap<(&'static str, Kind, Interface, Size), Vec<Cost>>);

/// The medians of a feature through one interface, at the large size.
struct Row {
    feature: &'static str,
    interface: Interface,
    cpu_seconds: f64,
    wall_seconds: f64,
    syncs: f64,
    bytes: f64,
    /// How much faster than the work the CPU time has grown from the small size.
    growth: f64,
    etcd: Option<Ratios>,
    valkey: Option<Ratios>,
}

/// BeachDB's cost divided by that of a peer.
#[derive(Clone, Copy)]
struct Ratios {
    cpu: f64,
    wall: f64,
}

impl Row {
    fn badness(&self) -> f64 {
        let cpu = |peer: Option<Ratios>| peer.map_or(0.0, |ratios| ratios.cpu);
        cpu(self.etcd).max(cpu(self.valkey).max(self.growth) / TOLERATED_RATIO)
    }
}

impl Table {
    pub fn add(
        &mut self,
        feature: &'static str,
        kind: Kind,
        via: Interface,
        size: Size,
        cost: Cost,
    ) {
        self.0.entry((feature, kind, via, size)).or_default().push(cost);
    }

    /// Prints the rows as Markdown, the worst first, and a summary.
    pub fn print(&self) {
        let ours = self.0.keys().filter(|(_, kind, _, size)| {
            matches!(kind, Kind::Beachd | Kind::Db) && *size == Size::Large
        });
        let mut rows =
            Vec::from_iter(ours.map(|&(feature, kind, via, _)| self.row(feature, kind, via)));
        rows.sort_by(|a, b| b.badness().total_cmp(&a.badness()));

        println!(
            "| Feature | Interface | CPU, ms | Wall, ms | Syncs | Written, KiB | Growth \
             | CPU ÷ etcd | Wall ÷ etcd | CPU ÷ Valkey | Wall ÷ Valkey |"
        );
        println!("{}|", "|---".repeat(11));
        let cells = |peer: Option<Ratios>| match peer {
            Some(Ratios { cpu, wall }) => format!("{cpu:.2} | {wall:.2}"),
            None => "|".to_owned(),
        };
        for row in &rows {
            let Row { feature, interface, syncs, growth, .. } = row;
            let (cpu, wall, kib) =
                (row.cpu_seconds * 1e3, row.wall_seconds * 1e3, row.bytes / 1024.0);
            let peers = format!("{} | {}", cells(row.etcd), cells(row.valkey));
            println!(
                "| {feature} | {interface} | {cpu:.1} | {wall:.1} | {syncs:.0} | {kib:.0} \
                 | {growth:.2} | {peers} |"
            );
        }

        let steep = rows.iter().filter(|row| row.growth > TOLERATED_RATIO).count();
        println!("\nOf {} rows, {steep} grow over twice as fast as their work.", rows.len());
        let ratios = Vec::from_iter(rows.iter().filter_map(|row| Some(row.etcd?.cpu)));
        if !ratios.is_empty() {
            let worse = ratios.iter().filter(|ratio| **ratio > 1.0).count();
            let (all, median) = (ratios.len(), median(ratios.into_iter()));
            println!(
                "Of {all} rows, {worse} need more CPU time than etcd. The median ratio is {median:.2}."
            );
        }
    }

    fn row(&self, feature: &'static str, kind: Kind, interface: Interface) -> Row {
        let [small, large] =
            [Size::Small, Size::Large].map(|size| &self.0[&(feature, kind, interface, size)]);
        let cpu = |cost: &Cost| match interface.is_our_client() {
            true => cost.server_seconds + cost.client_seconds,
            false => cost.server_seconds,
        };
        let ratio = |others: &[Cost], of: &dyn Fn(&Cost) -> f64| {
            median(large.iter().zip(others).map(|(ours, other)| of(ours) / of(other)))
        };
        let ratios = |peer: Kind| {
            let costs = self.0.get(&(feature, peer, interface.at(peer)?, Size::Large))?;
            Some(Ratios { cpu: ratio(costs, &cpu), wall: ratio(costs, &|cost| cost.wall_seconds) })
        };
        Row {
            feature,
            interface,
            cpu_seconds: median(large.iter().map(cpu)),
            wall_seconds: median(large.iter().map(|cost| cost.wall_seconds)),
            syncs: median(large.iter().map(|cost| cost.syncs)),
            bytes: median(large.iter().map(|cost| cost.bytes)),
            growth: ratio(small, &cpu) / Size::Large.factor() as f64,
            etcd: ratios(Kind::Etcd),
            valkey: ratios(Kind::Valkey),
        }
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
