//! [`Host`]: the node that runs a directory, for the advice of `restore`, `recover`, and `rejoin`.
//!
//! `DATA/regions/N` is not a data directory. The node in `DATA` runs that region under the node's
//! own name.

use beachdb_base::RegionId;
use beachdb_env::Disk;
use beachdb_node::{Home, Identity, region_dir};
use std::path::{Path, PathBuf};

/// `DATA` and `N`, if `dir` is `DATA/regions/N`.
#[must_use]
pub fn further_region(dir: &Path) -> Option<(PathBuf, RegionId)> {
    let parse = |dir: &Path| {
        let region = RegionId(dir.file_name()?.to_str()?.parse().ok()?);
        let root = dir.parent()?.parent()?;
        let is_further = region.is_valid() && region_dir(root, region) == dir;
        let root = if root.as_os_str().is_empty() { Path::new(".") } else { root };
        is_further.then(|| (root.to_path_buf(), region))
    };
    parse(dir).or_else(|| parse(&std::path::absolute(dir).ok()?))
}

/// How the replica in a directory is started.
pub(crate) struct Host {
    /// The `--data-dir` of the node.
    pub root: PathBuf,
    /// The region of the replica; `None` if the node shows no sign of regions.
    pub region: Option<RegionId>,
    /// The `--node-id` and `--cluster-id` of the node, each after a space; empty if unknown.
    pub flags: String,
    /// A paragraph on what would keep the node from running the replica; empty if nothing does.
    pub warning: String,
}

impl Host {
    /// Finds the host of the replica `own` in `dir`. This call blocks.
    pub fn of(disk: &dyn Disk, dir: &Path, own: &Identity) -> Self {
        let flags =
            |of: &Identity| format!(" --node-id {} --cluster-id {}", of.node_id, of.cluster_id);
        let Some((root, region)) = further_region(dir) else {
            let regions = region_dir(dir, RegionId::FIRST);
            let is_split = regions.parent().is_some_and(|all| disk.exists(all).unwrap_or(false));
            let region = RegionId::in_name(&own.cluster_id).unwrap_or(RegionId::FIRST);
            let region = is_split.then_some(region);
            return Self { root: dir.into(), region, flags: flags(own), warning: String::new() };
        };
        let shown = root.display();
        let dir = dir.display();
        let (flags, warning) = match Home::read(disk, &root) {
            Ok(Home::Replica(first)) => {
                let name = region.first_name(&own.cluster_id);
                let number =
                    RegionId::in_name(&first.cluster_id).filter(|_| first.cluster_id != name);
                let name =
                    region.name(number.unwrap_or(RegionId::FIRST).first_name(&first.cluster_id));
                let expected = Identity { cluster_id: name, node_id: first.node_id, ..own.clone() };
                let warning = (expected != *own).then(|| {
                    format!(
                        "\nWARNING: the node in {shown} expects region {region} to have{}, but \
                         {dir} has{}.\n",
                        flags(&expected),
                        flags(own)
                    )
                });
                (flags(&first), warning.unwrap_or_default())
            }
            Ok(Home::Vacant) | Err(_) => {
                let first = region.first_name(&own.cluster_id).to_owned();
                let warning = format!(
                    "\nWARNING: {shown} has no first region. Move {shown}/regions aside, restore \
                     region 1 into {shown}, and move it back.\n"
                );
                (flags(&Identity { cluster_id: first, ..own.clone() }), warning)
            }
            Ok(Home::Removed) => (String::new(), String::new()),
        };
        Self { root, region: Some(region), flags, warning }
    }
}
