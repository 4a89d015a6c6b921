//! Embedded databases whose logs reveal a loss.

use super::Release;
use beachdb::engine::{Db, DbOptions};
use std::fs;
use std::path::{Path, PathBuf};

fn segments(db: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(db.join("wal")).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "wal")).collect()
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_embedded_database_reveals_a_removed_log() {
    for release in Release::with("embedded-closed") {
        let closed = Db::open(release.path("embedded-closed"), DbOptions::default()).unwrap();
        assert_eq!(closed.get(b"visits").unwrap().unwrap(), "2");

        // This one was killed, so only its marker names the newest segment.
        let path = release.path("embedded");
        segments(&path).iter().for_each(|segment| fs::remove_file(segment).unwrap());
        let error = Db::open(&path, DbOptions::default()).unwrap_err();
        assert!(error.to_string().contains("open_accepting_loss"), "{error}");
    }
}
