//! Short runs that explain the log, the engine, and Raft, with a caption for each step.
//!
//! The real code runs on simulated disks. A lesson only decides about writes, jobs, messages, and
//! crashes, and it asserts what its captions claim.
//!
//! | Module | Content |
//! |---|---|
//! | `torn_log`, `raft` | The lessons on a cluster, which is a `stage` |
//! | `write`, `read`, `compaction` | The lessons on one engine with its log, which is a `store` |
//! | `picture`, `log_files` | Read what the page draws from the memtables and the files |
//! | `checkout` | Reads the chapter and the code that a lesson links to |

mod checkout;
mod compaction;
mod log_files;
mod picture;
mod raft;
mod read;
mod stage;
mod store;
mod torn_log;
mod write;

use crate::replay::Recording;
use serde_json::json;

/// One lesson.
#[derive(Clone, Copy, Debug)]
pub struct Lesson {
    /// Its name in commands and addresses.
    pub name: &'static str,
    /// Its heading.
    pub title: &'static str,
    /// Its chapter of the guide, as a path in the repository.
    chapter: &'static str,
    /// The files that implement what it shows.
    code: &'static [&'static str],
    script: fn(&str) -> Recording,
}

const LESSONS: &[Lesson] = &[
    Lesson {
        name: "torn-log",
        title: "A torn log",
        chapter: "docs/guide/1-log.md",
        code: &["src/wal/writer.rs", "src/wal/writer/job.rs", "src/wal/recovery.rs"],
        script: torn_log::record,
    },
    Lesson {
        name: "write",
        title: "A write",
        chapter: "docs/guide/2-sstables.md",
        code: &["src/engine/memtable/list.rs", "src/engine/flush/job.rs", "src/sstable/builder.rs"],
        script: write::record,
    },
    Lesson {
        name: "read",
        title: "A read",
        chapter: "docs/guide/3-reads.md",
        code: &["src/engine/read/mod.rs", "src/engine/read/merge.rs", "src/sstable/filter.rs"],
        script: read::record,
    },
    Lesson {
        name: "compaction",
        title: "A compaction",
        chapter: "docs/guide/4-compaction.md",
        code: &[
            "src/engine/manifest/mod.rs",
            "src/engine/compaction/gc.rs",
            "src/engine/compaction/policy.rs",
        ],
        script: compaction::record,
    },
    Lesson {
        name: "election",
        title: "An election",
        chapter: "docs/guide/6-raft.md",
        code: &["src/raft/election.rs", "src/raft/persisting.rs"],
        script: raft::election,
    },
    Lesson {
        name: "split-vote",
        title: "A split vote",
        chapter: "docs/guide/6-raft.md",
        code: &["src/raft/election.rs"],
        script: raft::split_vote,
    },
    Lesson {
        name: "figure-8",
        title: "Figure 8 of the Raft paper",
        chapter: "docs/guide/6-raft.md",
        code: &["src/raft/replication.rs", "src/raft/election.rs"],
        script: raft::figure_8,
    },
];

impl Lesson {
    /// All lessons, in the order of the guide's chapters.
    #[must_use]
    pub const fn all() -> &'static [Self] {
        LESSONS
    }

    /// The lesson with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().iter().find(|lesson| lesson.name == name).copied()
    }

    /// Runs it.
    #[must_use]
    pub fn record(&self) -> Recording {
        // The last lesson links to the first one.
        let all = Self::all();
        let position = all.iter().position(|lesson| lesson.name == self.name).unwrap_or_default();
        let next = all[(position + 1) % all.len()];

        let mut recording = (self.script)(self.title);
        recording.lesson = json!({
            "name": self.name,
            "number": position + 1,
            "total": all.len(),
            "chapter": checkout::source(self.chapter),
            "code": self.code.iter().copied().map(checkout::source).collect::<Vec<_>>(),
            "next": {"name": next.name, "title": next.title},
        });
        recording
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Tier: CI
    #[test]
    #[ignore = "long"]
    fn lessons_happen_as_their_sentences_say() {
        for lesson in Lesson::all() {
            let recording = lesson.record();
            assert!(recording.frames().len() >= 6, "{}", lesson.name);
            assert!(recording.html() == lesson.record().html(), "{} repeats", lesson.name);
        }
    }

    #[test]
    fn lessons_are_ordered_like_the_chapters() {
        assert!(Lesson::all().is_sorted_by_key(|lesson| lesson.chapter));
    }

    #[test]
    fn lessons_name_files_that_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for lesson in Lesson::all() {
            for path in lesson.code.iter().chain([&lesson.chapter]) {
                assert!(root.join(path).is_file(), "{} names {path}", lesson.name);
            }
        }
    }
}
