//! Every program here, and `beachd`, has man pages that man takes without a warning, and
//! completions.
#![expect(clippy::disallowed_methods, reason = "tests read and write files directly")]

#[path = "common/mod.rs"]
mod common;
#[path = "common/pages.rs"]
mod pages;

const PROGRAMS: [(&str, &[&str]); 5] = [
    (env!("CARGO_BIN_EXE_beach-crash"), &["beach-crash"]),
    (env!("CARGO_BIN_EXE_beach-sim"), &["beach-sim"]),
    (env!("CARGO_BIN_EXE_wal_dump"), &["wal_dump"]),
    (env!("CARGO_BIN_EXE_sst_dump"), &["sst_dump"]),
    (env!("CARGO_BIN_EXE_manifest_dump"), &["manifest_dump"]),
];

#[test]
fn every_program_has_man_pages_and_completions() {
    for (program, names) in PROGRAMS {
        pages::check(program, names);
    }
    let beachctl = common::beachctl_program().to_str().expect("a path of this build");
    pages::check(beachctl, &["beachctl", "beachd"]);
    let sources = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin")).unwrap();
    assert_eq!(sources.count(), PROGRAMS.len(), "a program is missing in this test");
}
