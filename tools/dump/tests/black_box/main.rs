//! Runs the dump programs. The tests in `daemon` also need `beachd` and `beachctl`, which
//! `cargo test --workspace` builds.
#![expect(clippy::disallowed_methods, reason = "tests read and write files directly")]

mod daemon;
mod golden;
mod manifest_dump;
mod sst_dump;
mod together;
mod wal_dump;

#[test]
fn help_fits_the_terminal() {
    testkit::help::check(env!("CARGO_BIN_EXE_manifest_dump"));
    testkit::help::check(env!("CARGO_BIN_EXE_sst_dump"));
    testkit::help::check(env!("CARGO_BIN_EXE_wal_dump"));
}

#[test]
fn man_pages_and_completions() {
    let programs = [
        (env!("CARGO_BIN_EXE_manifest_dump"), "manifest_dump"),
        (env!("CARGO_BIN_EXE_sst_dump"), "sst_dump"),
        (env!("CARGO_BIN_EXE_wal_dump"), "wal_dump"),
    ];
    for (program, name) in programs {
        testkit::pages::check(program, &[name]);
    }
    let sources = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin")).unwrap();
    // The Finder of macOS adds this file to the folders that it shows.
    let sources = sources.flatten().filter(|entry| entry.file_name() != ".DS_Store");
    assert_eq!(sources.count(), programs.len(), "a program is missing in this test");
}
