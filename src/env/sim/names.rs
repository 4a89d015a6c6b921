//! The directory entries of the simulated disk.
//!
//! Creates, removes, and renames are pending until the `fsync` of a directory that they touch. A
//! power loss keeps any subset of them that respects the order *per name*: an op survives only if
//! all earlier pending ops on its names do.
//!
//! - A rename is atomic: the file has either its old name or its new one.
//! - The entries of two different files survive independently.
//! - A new directory's name can be lost like a file's, and its content is then lost even if it was
//!   synced. [`Disk::create_dir_all`](crate::Disk::create_dir_all) syncs each parent to prevent
//!   this.
//! - A hard link is a create with an existing inode.
//! - The rename of a directory can survive without the unsynced entries created in it earlier.

use super::SimRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::ops::Bound;
use std::path::{Component, Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Node {
    Dir,
    File(u64),
}

/// A change of names. A create has only a new name, a removal only an old one, and a rename both.
#[derive(Clone, Debug)]
struct DirOp {
    from: Option<PathBuf>,
    to: Option<(PathBuf, Node)>,
}

/// Maps [`normal`] paths to nodes. Paths are compared as bytes, because comparing components would
/// take a sixth of the time of a short simulation.
#[derive(Clone, Debug, Default)]
struct Tree(BTreeMap<OsString, Node>);

impl Tree {
    fn get(&self, path: &Path) -> Option<Node> {
        self.0.get(path.as_os_str()).copied()
    }

    fn insert(&mut self, path: PathBuf, node: Node) {
        self.0.insert(path.into_os_string(), node);
    }

    fn remove(&mut self, path: &Path) -> Option<Node> {
        self.0.remove(path.as_os_str())
    }

    fn files(&self) -> impl Iterator<Item = u64> {
        self.0.values().filter_map(|node| match node {
            Node::File(inode) => Some(*inode),
            Node::Dir => None,
        })
    }
}

/// The names as processes see them, as the medium holds them, and the ops between.
#[derive(Clone, Debug)]
pub(super) struct Names {
    view: Tree,
    durable: Tree,
    pending: Vec<DirOp>,
}

/// One spelling for each path: no `.`, no doubled or trailing slash.
pub(super) fn normal(path: &Path) -> PathBuf {
    let mut out = PathBuf::with_capacity(path.as_os_str().len());
    out.extend(path.components().filter(|c| !matches!(c, Component::CurDir)));
    out
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

impl DirOp {
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.from.iter().chain(self.to.iter().map(|(path, _)| path))
    }

    fn touches(&self, path: &Path) -> bool {
        self.paths().any(|own| own == path)
    }

    /// The old and the new name, if the op renames a directory.
    fn renamed_dir(&self) -> Option<(&Path, &Path)> {
        let Self { from: Some(from), to: Some((to, Node::Dir)) } = self else { return None };
        Some((from, to))
    }

    fn shares_a_name_with(&self, other: &Self) -> bool {
        self.paths().any(|path| other.touches(path))
    }

    /// Whether the parent directory of the op's new name exists.
    fn has_place(&self, tree: &Tree) -> bool {
        self.to.as_ref().is_none_or(|(path, _)| tree.get(parent(path)) == Some(Node::Dir))
    }

    fn apply(&self, tree: &mut Tree) {
        if let Some((from, to)) = self.renamed_dir() {
            let names = tree.0.keys().map(PathBuf::from);
            let moved: Vec<_> = names.filter(|path| path.starts_with(from)).collect();
            for path in moved {
                if let (Some(node), Some(moved)) = (tree.remove(&path), under(&path, from, to)) {
                    tree.insert(moved, node);
                }
            }
            return;
        }
        if let Some(from) = &self.from {
            tree.remove(from);
        }
        if let Some((to, node)) = &self.to {
            tree.insert(to.clone(), *node);
        }
    }

    /// Makes this op durable. `earlier` holds the ops before it that are not durable.
    fn settle(&self, durable: &mut Tree, earlier: &mut [Self]) {
        self.apply(durable);

        // The earlier ops in a renamed directory now concern its new name.
        let Some((from, to)) = self.renamed_dir() else { return };
        for op in earlier {
            for path in op.from.iter_mut().chain(op.to.iter_mut().map(|(path, _)| path)) {
                if let Some(moved) = under(path, from, to) {
                    *path = moved;
                }
            }
        }
    }
}

/// The new name of `path` after `from` is renamed to `to`, or `None` if it is not affected.
pub(super) fn under(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    let rest = path.strip_prefix(from).ok()?;
    Some(if rest.as_os_str().is_empty() { to.to_path_buf() } else { to.join(rest) })
}

impl Names {
    /// The root and the current directory, empty.
    pub(super) fn new() -> Self {
        let roots = Tree([("/".into(), Node::Dir), (OsString::new(), Node::Dir)].into());
        Self { view: roots.clone(), durable: roots, pending: Vec::new() }
    }

    pub(super) fn get(&self, path: &Path) -> Option<Node> {
        self.view.get(path)
    }

    pub(super) fn get_durable(&self, path: &Path) -> Option<Node> {
        self.durable.get(path)
    }

    pub(super) fn need_parent(&self, path: &Path) -> io::Result<()> {
        let exists = self.get(parent(path)) == Some(Node::Dir);
        if exists { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    pub(super) fn children(&self, dir: &Path) -> Vec<(String, Node)> {
        let dir_name = dir.as_os_str();
        let from_here =
            self.view.0.range::<OsStr, _>((Bound::Included(dir_name), Bound::Unbounded));
        from_here
            .take_while(|(path, _)| {
                path.as_encoded_bytes().starts_with(dir_name.as_encoded_bytes())
            })
            .map(|(path, node)| (Path::new(path), node))
            .filter(|(path, _)| path.parent() == Some(dir))
            .filter_map(|(path, node)| {
                path.file_name().map(|name| (name.to_string_lossy().into_owned(), *node))
            })
            .collect()
    }

    /// Removes the name `from`, and creates the name `to`. A directory is renamed with its content.
    pub(super) fn change(&mut self, from: Option<&Path>, to: Option<(&Path, Node)>) {
        let to = to.map(|(path, node)| (path.to_path_buf(), node));
        let op = DirOp { from: from.map(Path::to_path_buf), to };
        op.apply(&mut self.view);
        self.pending.push(op);
    }

    /// A name that is durable at once, for tests.
    pub(super) fn create_durable(&mut self, path: &Path, node: Node) {
        self.pending.retain(|op| !op.touches(path));
        self.view.insert(path.to_path_buf(), node);
        self.durable.insert(path.to_path_buf(), node);
    }

    /// Makes the pending ops of `dir` durable, and the earlier ones of other directories that they
    /// build on.
    pub(super) fn sync_dir(&mut self, dir: &Path) {
        // Include the ops that happened in the directory under an earlier name.
        let mut name = dir.to_path_buf();
        let mut wanted = vec![false; self.pending.len()];
        for (n, op) in self.pending.iter().enumerate().rev() {
            wanted[n] = op.paths().any(|path| parent(path) == name);
            if let Some((from, to)) = op.renamed_dir() {
                name = under(&name, to, from).unwrap_or(name);
            }
        }
        for n in (0..self.pending.len()).rev() {
            let needed = (n + 1..self.pending.len()).any(|later| {
                wanted[later] && self.pending[n].shares_a_name_with(&self.pending[later])
            });
            wanted[n] |= needed;
        }
        let mut wanted = wanted.into_iter();
        let mut left: Vec<DirOp> = Vec::new();
        for op in std::mem::take(&mut self.pending) {
            if wanted.next().unwrap_or(false) {
                op.settle(&mut self.durable, &mut left);
            } else {
                left.push(op);
            }
        }
        self.pending = left;
    }

    /// Simulates a power loss: chooses which pending ops survive, and resets the view to the
    /// result.
    pub(super) fn lose_power(&mut self, random: &mut SimRandom) {
        let pending = std::mem::take(&mut self.pending);
        // Each op survives with a probability of `kept` in 16. The extremes are chosen more often.
        let kept = match random.below(4) {
            0 => 0,
            1 => 16,
            _ => 1 + random.below(15),
        };
        let mut lost: Vec<DirOp> = Vec::new();
        for op in pending {
            let blocked =
                lost.iter().any(|l| l.shares_a_name_with(&op)) || !op.has_place(&self.durable);
            if !blocked && random.chance(kept, 16) {
                op.settle(&mut self.durable, &mut lost);
            } else {
                lost.push(op);
            }
        }
        self.lose_what_nothing_leads_to();
        self.view.clone_from(&self.durable);
    }

    /// Removes the content of directories whose own name was lost.
    fn lose_what_nothing_leads_to(&mut self) {
        let mut kept = Tree::default();
        // Directories come before what is in them.
        for (path, node) in std::mem::take(&mut self.durable).0 {
            let path = PathBuf::from(path);
            let is_root = path.parent().is_none();
            if is_root || kept.get(parent(&path)) == Some(Node::Dir) {
                kept.insert(path, node);
            }
        }
        self.durable = kept;
    }

    /// The files that have a name now, or may have one after a crash.
    pub(super) fn reachable(&self) -> BTreeSet<u64> {
        let pending = self.pending.iter().filter_map(|op| match op.to {
            Some((_, Node::File(inode))) => Some(inode),
            _ => None,
        });
        self.view.files().chain(self.durable.files()).chain(pending).collect()
    }

    /// The files that a name leads to now.
    pub(super) fn visible(&self) -> BTreeSet<u64> {
        self.view.files().collect()
    }
}
