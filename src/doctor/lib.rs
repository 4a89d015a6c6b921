//! L3: finds what limits the performance or the safety of a cluster, for `beachctl doctor` and for
//! the page. It reads only the documents of the nodes, and does no I/O.
//!
//! | Module | Content |
//! |---|---|
//! | [`survey`] | The documents of all nodes, and their changes since an earlier survey |
//! | [`rules`] | The rules, each with its findings and remedies |
//! | [`archive`] | The sentence about what a restore from the archive would lose |
//! | [`new_cluster`] | The notice that a cluster was formed minutes ago |
//!
//! This crate is internal to BeachDB. Its API may change in any release.

pub mod archive;
mod error_texts;
pub mod new_cluster;
pub mod rules;
pub mod survey;

use serde::Serialize;

/// How urgent it is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Data or availability are in danger, or users get errors: exit code 1.
    Now,
    /// It limits performance, or the next failure will hurt.
    Soon,
    /// Good to know.
    Note,
}

/// One thing that is not as it should be.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// A stable name, for scripts.
    pub rule: &'static str,
    /// How urgent it is.
    pub level: Level,
    /// The nodes that it is about; empty: the cluster.
    pub nodes: Vec<u64>,
    /// What is wrong.
    pub what: String,
    /// The figures that show it.
    pub seen: String,
    /// What to do.
    pub todo: String,
}

impl Finding {
    /// The arguments are the fields, in their order.
    pub fn new(
        rule: &'static str,
        level: Level,
        nodes: &[u64],
        what: impl Into<String>,
        seen: impl Into<String>,
        todo: impl Into<String>,
    ) -> Self {
        let (what, seen, todo) = (what.into(), seen.into(), todo.into());
        Self { rule, level, nodes: nodes.to_vec(), what, seen, todo }
    }
}
