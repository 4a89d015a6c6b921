//! Replicas that differ, and strangers at the addresses of old members.

use super::{Host, follow, list, start_all, succeed, three, wait_for_loss};
use serde_json::json;
use std::fs;
use std::process::Command;
use testkit::wait_until;

fn stop_all(hosts: &mut [Host]) {
    hosts.iter_mut().for_each(Host::kill);
}

/// Logs at least `entries` entries, and returns an index that no log exceeds after the stop.
fn write_and_stop(hosts: &mut [Host], value: &str, entries: u64) -> u64 {
    start_all(hosts);
    hosts.iter().for_each(|host| host.wait_for("serving"));
    hosts[0].ctl(&format!("put k {value}")).ok();

    // A write whose condition fails takes an entry, but no revision.
    let last_index = |host: &Host| host.status()["log"]["last_index"].as_u64().expect("an index");
    for _ in last_index(&hosts[0])..entries {
        assert_eq!(hosts[0].ctl("put --if-absent k other").code, Some(1));
    }

    // After a flush, only the file `CHECKSUM` knows the entries.
    for host in &*hosts {
        wait_until("the write", || host.ctl("get k --stale").ok().trim() == value);
        let saved = || fs::read(host.data().join("CHECKSUM")).ok();
        let before = saved();
        host.ctl(&format!("checkpoint {}", host.dir.path().join(value).display())).ok();
        wait_until("the checksum", || saved() != before);
    }

    // The put's time mark may still follow.
    let end = hosts.iter().map(last_index).max().expect("a host") + 1;
    stop_all(hosts);
    end
}

/// The whole cluster returns to old disk images, and one member later returns to its newer one.
///
/// Guarantee: N18
#[test]
fn replica_that_differs_is_named() {
    let mut hosts = three();
    stop_all(&mut hosts);
    let image = |host: &Host, name: &str| host.dir.path().join(name);
    for host in &hosts {
        succeed(Command::new("cp").arg("-r").arg(host.data()).arg(image(host, "before")));
    }

    // Both histories have the same revisions, and the second one is longer.
    let first_end = write_and_stop(&mut hosts, "one", 0);
    for host in &hosts {
        fs::rename(host.data(), image(host, "first")).unwrap();
        fs::rename(image(host, "before"), host.data()).unwrap();
    }
    write_and_stop(&mut hosts, "two", first_end + 1);
    fs::remove_dir_all(hosts[2].data()).unwrap();
    fs::rename(image(&hosts[2], "first"), hosts[2].data()).unwrap();

    let all = list(&hosts);
    for host in &mut hosts[..2] {
        host.start(&all, "new");
    }
    hosts[0].wait_for("serving");
    hosts[0].ctl("put later value").ok();
    hosts[2].start(&all, "new");
    hosts[2].wait_for("serving");

    let odd = hosts[2].status()["node"].clone();
    for host in &hosts {
        wait_until("the difference", || host.status()["replicas"]["outliers"] == json!([odd]));
        let metrics = testkit::http_get(host.http, "/metrics");
        assert!(metrics.contains(&format!("beachd_replica_differs{{node=\"{odd}\"}} 1")));
        assert_eq!(host.status()["ready"], true);
    }
    let finding = format!("the data of node {odd} differs from that of the majority");
    assert!(hosts[0].ctl("status").stderr.contains(&finding));
    assert!(hosts[0].ctl("doctor").stdout.contains(&finding));

    // The finding ends with the replacement.
    hosts[2].kill();
    let rejoin = format!("beachd rejoin --data-dir '{}'", hosts[2].data().display());
    follow(&rejoin, "beachd rejoin", hosts[0].client);
    hosts[2].start(&all, "existing");
    hosts[2].wait_for("joining");
    wait_for_loss(&hosts[0], &hosts[2]);
    hosts[0].ctl(&format!("member replace {odd}")).ok();
    assert_eq!(hosts[2].ctl("get k").ok(), "two\n");
    assert_eq!(hosts[0].status()["replicas"], json!({"differs_from": [], "outliers": []}));
}

/// Guarantee: B17, N17
#[test]
#[ignore = "long"]
fn forced_start_yields_only_to_the_same_data() {
    let mut hosts = three();
    stop_all(&mut hosts);
    let all = list(&hosts);
    let [a, b, c] = &mut hosts;

    b.wipe();
    b.start_alone();
    b.wait_for("serving");
    a.start(&all, "new --force-new-cluster");
    a.wait_for("serving");
    assert_eq!(a.ctl("get k").ok(), "real\n");

    let forced = format!("etcd {}", c.flags(&all, "new --force-new-cluster"));
    let said = String::from_utf8(c.beachd(&forced).output().unwrap().stderr).unwrap();
    assert!(said.contains(&format!("the old member at {} has a leader", a.peer)), "{said}");
}

#[test]
#[ignore = "long"]
fn planned_member_keeps_its_id_at_another_address() {
    let (mut hosts, mut new) = (three(), Host::new("d"));
    let id = hosts[0].plan(&Host::new("mistyped"));
    let update = json!({"ID": id, "peerURLs": [format!("http://{}", new.peer)]});
    assert!(hosts[0].call("cluster/member/update", &update)["header"].is_object());

    // Its list has only one member, which may not be the leader.
    new.start(&list([&hosts[1], &new]), "existing");
    new.wait_for("serving");
    assert_eq!(new.status()["node"].to_string(), id);
    stop_all(&mut hosts);
}
