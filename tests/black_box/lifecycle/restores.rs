//! Restored members that wait for each other, and the numbers after a restore.

use super::{Host, follow, list, lone, start_all, succeed};
use serde_json::json;
use testkit::preload::{self, preload};
use testkit::{or_skip, wait_until};

fn back_up(host: &Host, name: &str) -> String {
    let file = host.dir.path().join(name).display().to_string();
    host.ctl(&format!("backup {file}")).ok();
    file
}

/// Returns the warnings.
fn restore(host: &Host, file: &str, flags: &str) -> String {
    succeed(&mut host.beachd(&format!("restore --no-start --from {file} {flags}")))
}

/// Returns the revision of the first write after the restore, and the warnings.
fn restart(host: &mut Host, file: &str, flags: &str) -> (u64, String) {
    host.wipe();
    let warnings = restore(host, file, flags);
    host.start_alone();
    host.wait_for("serving");
    host.ctl("put k new").ok();
    (host.status()["last_seq"].as_u64().unwrap(), warnings)
}

/// Guarantee: B13
#[test]
#[ignore = "long"]
fn restore_on_each_member_gives_one_cluster() {
    let source = lone("source");
    let file = back_up(&source, "backup");
    let mut hosts = ["a", "b", "c"].map(Host::new);
    for host in &hosts {
        restore(host, &file, "");
    }
    start_all(&mut hosts);
    for host in &hosts {
        host.wait_for("restored");
        host.assert_refuses();
    }

    // A blank node joins the first restored member that calls it, so only one of them may be left.
    // A member that was called during its replay counts as a rival for some seconds.
    let advice = "Stop all of the others, and only then start them";
    wait_until("the advice", || hosts[0].reason().contains(advice));
    let all = list(&hosts);
    hosts[1..].iter_mut().for_each(Host::wipe);
    for host in &mut hosts[1..] {
        host.start(&all, "new");
        host.wait_for("serving");
        assert_eq!(host.ctl("get k").ok(), "real\n");
    }
    hosts[0].wait_for_voters(3);
}

/// Guarantee: B13
#[test]
#[ignore = "long"]
fn leases_stand_still_while_a_restore_waits() {
    let (mut a, absent) = (lone("a"), Host::new("b"));
    let lease = json!({"ID": a.call("lease/grant", &json!({"TTL": 5}))["ID"]});
    let put = a.call("kv/put", &json!({"key": "aw==", "value": "aw==", "lease": lease["ID"]}));
    assert!(put["header"].is_object(), "{put}");
    let file = back_up(&a, "backup");
    a.wipe();
    restore(&a, &file, &format!("-- {}", a.flags(&list([&a, &absent]), "new")));

    // The log decides, although these flags list no other member.
    a.start_alone();
    a.wait_for("restored");
    a.assert_refuses();
    assert!(a.call("lease/keepalive", &lease)["result"].is_null());
    wait_until("the TTL", || a.status()["uptime_ms"].as_u64() > Some(6_000));
    assert_eq!(a.ctl("get --stale k").ok(), "k\n");

    follow(&a.ctl("--json doctor").stdout, "beachctl member remove", a.client);
    assert_eq!(a.call("lease/keepalive", &lease)["result"]["TTL"], "5");
}

/// Guarantee: B3
#[test]
#[ignore = "long"]
fn each_restore_raises_the_revision() {
    let mut a = lone("a");
    let older = back_up(&a, "older");
    let (first, warnings) = restart(&mut a, &older, "");
    assert!(warnings.lines().all(|line| line.contains("32 bits")), "{warnings}");
    let (second, _) = restart(&mut a, &older, "");
    let (bumped, _) = restart(&mut a, &older, "--bump-revision 1000000000");
    assert!(first < second && second + 1_000_000_000 < bumped, "{first} {second} {bumped}");

    // The cluster is ahead of the clock now.
    let newer = back_up(&a, "newer");
    let doctor = a.ctl("--json doctor").stdout;
    let (_, advice) = doctor.split_once("now, pass ").expect("a finding");
    let (advised, _) = restart(&mut a, &older, advice.split_once(" or more").unwrap().0);
    let (last, warnings) = restart(&mut a, &newer, "");
    assert!(bumped < advised && advised < last, "{bumped} {advised} {last}");
    assert!(last < bumped + 1_000_000_000 && warnings.is_empty(), "{last} {warnings}");
}

/// Guarantee: B14
#[test]
#[ignore = "long"]
fn session_ids_differ_after_each_restore() {
    let mut a = lone("a");
    let file = back_up(&a, "backup");
    let mut ids = std::collections::BTreeSet::new();
    for _ in 0..3 {
        let mut wire = a.daemon.as_ref().unwrap().connect();
        for _ in 0..8 {
            assert!(ids.insert(wire.register()), "{ids:?}");
        }
        restart(&mut a, &file, "");
    }
}

/// Guarantee: N4
#[test]
#[ignore = "long"]
fn member_that_lists_only_itself_joins_a_restore() {
    let (mut a, mut b) = (lone("a"), Host::new("b"));
    restore(&b, &back_up(&a, "backup"), "");
    a.wipe();
    // The list counts even if it has another name for this member.
    b.start(&list([&a, &b]).replace("b=", "old="), "existing");
    b.wait_for("restored");
    a.start_alone();
    a.wait_for("serving");
    assert_eq!(a.ctl("get k").ok(), "real\n");
}

/// Guarantee: B15
#[test]
#[ignore = "long"]
fn restore_on_each_member_without_a_list_gives_one_cluster() {
    let hosts = super::three();
    restore_without_a_list(&back_up(&hosts[0], "backup"), hosts);
}

/// Guarantee: B15
#[test]
#[ignore = "long"]
fn etcd_snapshot_on_each_member_without_a_list_gives_one_cluster() {
    let hosts = super::three();
    let file = hosts[0].dir.path().join("etcd.db").display().to_string();
    let endpoint = hosts[0].client.to_string();
    succeed(testkit::program("etcdctl").args([
        "--endpoints",
        &endpoint,
        "snapshot",
        "save",
        &file,
    ]));
    restore_without_a_list(&file, hosts);
}

/// Guarantee: B15
#[test]
#[ignore = "long"]
fn rival_that_was_down_is_reported() {
    let mut hosts = super::three();
    let file = back_up(&hosts[0], "backup");
    hosts.iter_mut().for_each(Host::wipe);
    let [first, second, _] = &mut hosts;
    for host in [&*first, &*second] {
        restore(host, &file, &format!("-- {}", host.flags(&list([host]), "new")));
    }

    first.start_alone();
    first.wait_for("serving");
    first.kill();
    second.start_alone();
    second.wait_for("serving");

    // Both processes have ended since their restores.
    second.kill();
    first.start_alone();
    second.start_alone();
    for (host, rival) in [(&*first, second.peer), (&*second, first.peer)] {
        wait_until("the rival", || host.status()["rivals"][0]["peer_address"] == rival.to_string());
        assert!(host.daemon.as_ref().unwrap().log().contains("both accept writes"));
        assert!(host.ctl("doctor").stdout.contains("a second cluster with the same name runs"));
        assert!(host.ctl("status").stderr.contains(&format!("the same name runs at {rival}")));
        assert!(testkit::http_get(host.http, "/metrics").contains("\nbeachd_rivals 1\n"));
    }
    assert_eq!(first.status()["state"], "serving");
    assert_eq!(second.status()["state"], "serving");
}

fn restore_without_a_list(file: &str, mut hosts: [Host; 3]) {
    for host in &mut hosts {
        host.wipe();
        restore(host, file, &format!("-- {}", host.flags(&list([&*host]), "new")));
    }
    hosts.iter_mut().for_each(Host::start_alone);
    let has_decided =
        |host: &Host| matches!(host.status()["state"].as_str(), Some("serving" | "conflict"));
    wait_until("the inquiries", || hosts.iter().all(has_decided));
    hosts.sort_by_key(|host| host.status()["state"] == "conflict");

    let [kept, others @ ..] = &mut hosts;
    kept.ctl("put k new").ok();
    for host in others {
        host.assert_refuses();
        let advice = host.reason();
        host.kill();
        follow(&advice, "beachd rejoin", kept.client);
        host.start_alone();
        host.wait_for("joining");
        follow(&advice, "beachctl member replace", kept.client);
        assert_eq!(host.ctl("get k").ok(), "new\n");
    }
    kept.wait_for_voters(3);
}

#[test]
#[ignore = "long"]
fn revision_limit_counts_the_inherited_lead() {
    let mut a = lone("a");
    let older = back_up(&a, "older");
    restart(&mut a, &older, &format!("--bump-revision {}", 3_u64 << 49));
    let newer = back_up(&a, "newer");
    a.wipe();

    let line = format!("restore --no-start --from {newer} --bump-revision {}", 3_u64 << 50);
    let error = String::from_utf8(a.beachd(&line).output().unwrap().stderr).unwrap();
    assert!(error.contains("lower --bump-revision") && !a.data().exists(), "{error}");
}

/// Guarantee: B13
#[test]
#[ignore = "long"]
fn restore_waits_for_a_listed_node_that_serves() {
    let (mut a, mut b, mut c) = (lone("a"), Host::new("b"), Host::new("c"));
    let all = list([&a, &b, &c]);
    restore(&b, &back_up(&a, "backup"), "");
    a.kill();
    a.start_alone();
    a.wait_for("serving");
    b.start(&all, "existing");
    wait_until("the rival", || b.status().to_string().contains("serves another cluster"));

    // The third node catches up, but it gets no vote.
    c.start(&all, "existing");
    c.wait_for("restored");
    let caught_up_ms = c.status()["uptime_ms"].as_u64().unwrap();
    wait_until("some rounds", || c.status()["uptime_ms"].as_u64() > Some(caught_up_ms + 1_000));
    b.assert_refuses();
    a.ctl("put k new").ok();
    assert!(a.daemon.as_ref().unwrap().log().contains("restart this node on an empty directory"));

    a.kill();
    b.wait_for("serving");
    assert_eq!(b.ctl("get k").ok(), "real\n");
}

#[test]
#[ignore = "long"]
fn old_cluster_is_no_rival_of_a_restore() {
    let [mut a, _b, _c] = super::three();
    let file = back_up(&a, "backup");

    // The restored node has its old address, but a new number.
    restart(&mut a, &file, "--node-id 1");
}

/// Guarantee: N12
#[test]
#[ignore = "long"]
fn node_that_was_too_early_for_a_restore_stops() {
    let (mut a, mut b) = (lone("a"), Host::new("b"));
    restore(&b, &back_up(&a, "backup"), "");
    a.ctl("put k new").ok();
    b.start(&list([&a, &b]), "existing");

    a.wait_for("conflict");
    a.assert_refuses();
    let advice = a.reason();
    a.kill();
    follow(&advice, "beachd rejoin", b.client);
    a.start_alone();
    a.wait_for("serving");
    assert_eq!(a.ctl("get k").ok(), "real\n");
}

/// Guarantee: B3
#[test]
#[ignore = "long"]
fn advice_for_a_slow_clock_keeps_revisions_growing() {
    let mut a = lone("a");
    let older = back_up(&a, "older");
    restart(&mut a, &older, "");
    let newer = back_up(&a, "newer");

    // The data is now a day ahead of the clock.
    let dir = a.dir.path().to_owned();
    let Some(library) = or_skip(preload(&dir, preload::CLOCKS)) else { return };
    std::fs::write(dir.join("clock"), "-86400").unwrap();
    a.wipe();
    let mut slow = a.beachd(&format!("restore --no-start --from {newer}"));
    let (name, path) = library.split_once('=').unwrap();
    let warning = succeed(slow.env(name, path).env("WALL_CLOCK", dir.join("clock")));
    a.start_alone();
    a.wait_for("serving");
    let ahead = a.status()["last_seq"].as_u64().unwrap();

    let (_, advice) = warning.split_once("older data needs ").expect("the advice");
    let (advised, _) = restart(&mut a, &older, advice.split([';', '\n']).next().unwrap());
    assert!(ahead < advised, "{ahead} {advised}");
}

/// Guarantee: B13
#[test]
#[ignore = "long"]
fn restored_regions_refuse_a_list() {
    let (mut a, b) = (lone("a"), Host::new("b"));
    let file = back_up(&a, "backup");
    a.wipe();
    restore(&a, &file, "");
    std::fs::create_dir_all(a.data().join("regions/2")).unwrap();
    let both = format!("1={},2={}", a.peer, b.peer);
    let (code, error) = testkit::refused(&a.data(), &["--initial-cluster", &both]);
    assert!(code == Some(1) && error.contains("has several regions"), "{error}");
}

/// Guarantee: B1
#[test]
fn checkpoint_without_a_majority_needs_a_flag() {
    let mut hosts = super::three();
    for host in &hosts {
        let current = host.ctl("checkpoint current");
        assert_eq!((current.code, &current.stderr[..]), (Some(0), ""));
    }
    hosts[1..].iter_mut().for_each(Host::kill);
    hosts[0].ctl("--timeout 2s checkpoint alone").fails(3, "--stale");
    hosts[0].ctl("checkpoint alone --stale").ok();
}

/// Guarantee: B3
#[test]
fn revision_is_chosen_at_the_first_start() {
    let (mut source, mut waiting) = (lone("source"), Host::new("waiting"));
    let file = back_up(&source, "backup");
    restore(&waiting, &file, "");
    let (earlier, _) = restart(&mut source, &file, "");

    waiting.start_alone();
    waiting.wait_for("serving");
    assert!(waiting.status()["last_seq"].as_u64().unwrap() > earlier);
}

#[test]
fn fixed_jump_keeps_revisions_small() {
    let mut host = lone("a");
    let file = back_up(&host, "backup");
    let last_seq = |host: &Host| host.status()["last_seq"].as_u64().unwrap();
    let saved = last_seq(&host);

    let (restored, warnings) = restart(&mut host, &file, "--revision-jump 1000000");
    assert_eq!((restored, warnings.as_str()), (saved + 1_000_001, ""));

    host.kill();
    succeed(&mut host.beachd("recover --force-new-cluster --yes --revision-jump 5000"));
    host.start_alone();
    host.wait_for("serving");
    assert_eq!(last_seq(&host), restored + 5_000);

    let (restored, warnings) = restart(&mut host, &file, "");
    assert!(restored > 1 << 31 && warnings.contains("--revision-jump"), "{warnings}");
}

/// Guarantee: B13
#[test]
#[ignore = "long"]
fn restored_cluster_never_waits_again() {
    let file_owner = lone("source");
    let file = back_up(&file_owner, "backup");
    let mut hosts = ["a", "b", "c"].map(Host::new);
    let all = list(&hosts);
    restore(&hosts[0], &file, "");
    for host in &mut hosts[..2] {
        host.start(&all, "new");
    }
    hosts[..2].iter().for_each(|host| host.wait_for("serving"));

    let removal = format!("member remove {}", hosts[1].status()["node"]);
    let refusal = hosts[0].ctl(&removal).stderr;
    let (_, absent) = refusal.split_once("the initial voter ").expect(&refusal);
    hosts[0].ctl(&format!("member remove {}", absent.split(',').next().unwrap())).ok();
    hosts[0].ctl(&removal).ok();
    hosts[0].ctl("put k new").ok();
}
