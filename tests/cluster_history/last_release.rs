//! Compares this build with the last release. CI runs these tests.

mod table;

use crate::etcd::run_etcd;
use crate::load::Habits;
use crate::upgrade::{LAST, build, roll, upgrade_under_load};
use std::sync::Mutex;
use testkit::{beachd_program, has_program, or_skip};

/// One test's load must not cause elections during the other's member changes.
static ALONE: Mutex<()> = Mutex::new(());

/// Guarantee: E2, E6
#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn rolling_upgrade_keeps_both_apis_linearizable() {
    let _alone = ALONE.lock();
    upgrade_under_load(LAST, Habits::default(), |cluster, load, old| {
        run_etcd("etcd's API in an upgrade", cluster, |cluster, users| {
            roll(cluster, old, |_, _| {
                load.goes_on();
                users.wait_for_writes();
            });
        });
    });
}

#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn starts_and_member_changes_keep_working() {
    let _alone = ALONE.lock();
    if !has_program("etcdctl", "etcd-client") || !has_program("openssl", "openssl") {
        return;
    }
    let Some(old) = or_skip(build(LAST)) else { return };
    let failures = table::compare(&old, beachd_program());
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
