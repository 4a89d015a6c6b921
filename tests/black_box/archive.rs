//! `beachctl backup --follow`, and `beachd verify`, `restore`, and `export` of its archive. The
//! drill in `scripts/lib/procedures` adds TLS, failovers, and a full disk.

use beachdb::client::{Client, ScanEntry, ScanOptions};
use beachdb_base::batch::WriteBatch;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use testkit::cluster::{Cluster, Place};
use testkit::{Archiver, Beachd, Daemon, beachctl, beachd, client, metric, wait_until};

fn follow(source: &Beachd, args: &[&str]) -> Archiver {
    Archiver::start(&[&source.listen], &source.scratch().join("archive"), args)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn entries(client: &mut Client) -> Vec<ScanEntry> {
    client.scan(ScanOptions::default()).map(Result::unwrap).collect()
}

fn restore(source: &Beachd, from: &str, args: &[&str]) -> Daemon {
    let data = tempfile::tempdir_in(source.scratch()).unwrap().keep().join("data");
    Daemon::start(&data, &[&["restore", "--from", from], args].concat())
}

fn status(source: &Beachd) -> Value {
    source.ctl(&["--json", "status"]).ok().parse::<Value>().unwrap()["nodes"][0]["status"].take()
}

fn wait_until_archived(source: &Beachd) {
    wait_until("a current archive", || status(source)["archive"]["lag_entries"] == 0);
}

/// Guarantee: B18
#[test]
fn restore_has_keys_leases_and_users() {
    let mut source = Beachd::start();
    source.ctl(&["user", "add", "leaver", "--read", "app/"]).ok();
    let archiver = follow(&source, &[]);
    let mut old = client(&source.listen);
    let lease = old.grant_lease(Duration::from_secs(3_600)).unwrap().id;
    old.put_with_lease(b"app/lock", b"anna", lease).unwrap();
    let before = old.put(b"\xff\0", b"\0\xff").unwrap().last_seq;
    let mut large = WriteBatch::new();
    (0..12_u8).for_each(|n| large.put(&[b'l', n], &vec![n; (1 << 20) - 100]).unwrap());
    old.write(&large).unwrap();
    source.ctl(&["user", "delete", "leaver"]).ok();
    source.ctl(&["user", "add", "joiner", "--read", "app/"]).ok();
    let (expected, last) = (entries(&mut old), old.put(b"\xff\0", b"\0\xff").unwrap().last_seq);
    wait_until_archived(&source);
    for file in [archiver.files("backup"), archiver.files("piece")].concat() {
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o077, 0);
    }
    source.kill();
    drop(archiver);

    let dir = source.scratch().join("archive");
    let report = beachd(&["verify", text(&dir)], b"").ok();
    assert!(report.contains("no damage") && report.contains("can restore revisions"), "{report}");
    // The second revision is inside the large batch.
    for (args, keys) in [(&[][..], 14), (&["--at", &(before.0 + 5).to_string()], 2)] {
        let restored = restore(&source, text(&dir), args);
        let mut new = client(&restored.listen);
        let found = entries(&mut new);
        let is_expected = |it: &ScanEntry| {
            expected.iter().any(|entry| (&entry.key, &entry.value) == (&it.key, &it.value))
        };
        assert!(found.len() == keys && found.iter().all(is_expected), "{args:?}");
        assert_eq!(new.get_lease_with_keys(lease).unwrap().unwrap().1, ["app/lock"]);
        assert!(new.put(b"next", b"1").unwrap().last_seq > last);

        let at = restored.listen.to_string();
        let users = beachctl(&["--endpoints", &at, "user", "list"], b"").ok();
        assert!(users.contains("joiner") && !users.contains("leaver"), "{users}");
    }
}

#[test]
fn export_brings_a_deleted_prefix_back() {
    let source = Beachd::start();
    let archiver = follow(&source, &[]);
    let mut old = client(&source.listen);
    old.put(b"app/\xff", b"\0").unwrap();
    old.put(b"app/text", "=1+1 \"Zoë\"\n".as_bytes()).unwrap();
    let at = old.put(b"other", b"before").unwrap().last_seq.to_string();
    let expected = source.ctl(&["export", "app/"]).ok();
    source.ctl(&["del", "--prefix", "app/"]).ok();
    source.ctl(&["put", "other", "after"]).ok();
    let file = source.scratch().join("monday");
    source.ctl(&["backup", text(&file)]).ok();

    let dir = archiver.stop();
    assert_eq!(beachd(&["export", "--from", &dir, "app/"], b"").ok(), "");
    beachd(&["export", "--from", &dir, "--at", "1000000"], b"").fails(1, "--at is after");
    for (from, input) in [(&dir[..], Vec::new()), ("-", fs::read(&file).unwrap())] {
        let exported = beachd(&["export", "--from", from, "--at", &at, "app/"], &input).ok();
        source.ctl_with(&["import", "-"], exported.as_bytes()).ok();
        assert_eq!(source.ctl(&["export", "app/"]).ok(), expected);
        source.ctl(&["del", "--prefix", "app/"]).ok();
    }
    assert_eq!(source.ctl(&["get", "other"]).ok(), "after\n");
}

/// Guarantee: B19
#[test]
fn missing_piece_needs_the_operators_consent() {
    let source = Beachd::start();
    let archiver = follow(&source, &[]);
    let mut pieces = Vec::new();
    let revisions = [b"1", b"2", b"3"].map(|value| {
        let earlier = archiver.files("piece");
        let revision = client(&source.listen).put(b"tide", value).unwrap().last_seq;
        wait_until_archived(&source);
        pieces.push(archiver.files("piece").split_off(earlier.len()));
        revision
    });
    let dir = archiver.stop();
    let lost_entries = || {
        let ran = beachd(&["verify", &dir], b"");
        ran.fails(1, "no intact piece has the entries");
        ran.stderr.lines().find(|line| line.contains("no intact piece")).unwrap().to_owned()
    };
    pieces[1].iter().for_each(|piece| fs::write(piece, "damaged").unwrap());
    let while_damaged = lost_entries();
    pieces[1].iter().for_each(|piece| fs::remove_file(piece).unwrap());
    assert_eq!(lost_entries(), while_damaged);

    let never = source.scratch().join("never");
    let args = ["restore", "--no-start", "--from", &dir, "--data-dir", text(&never)];
    beachd(&args, b"").fails(1, &format!("accept the loss with --at {}", revisions[0]));
    assert!(!never.exists());

    let restored = restore(&source, &dir, &["--at", &revisions[0].to_string()]);
    let mut new = client(&restored.listen);
    assert_eq!(new.get(b"tide").unwrap().unwrap().value, "1");
    assert!(new.put(b"tide", b"4").unwrap().last_seq > revisions[2]);
}

#[test]
fn empty_directory_is_not_taken_for_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (empty, never) = (text(dir.path()), dir.path().join("never"));
    beachd(&["verify", empty], b"").fails(1, "or an archive");
    let args = ["restore", "--cluster-id", "new", "--from", empty, "--data-dir", text(&never)];
    beachd(&args, b"").fails(2, "is an empty directory");
}

#[test]
fn operator_chooses_among_several_uids() {
    let (one, other) = (Beachd::start(), Beachd::start());
    let dir = one.scratch().join("archive");
    for (source, name) in [(&one, "one"), (&other, "other")] {
        source.ctl(&["put", "name", name]).ok();
        let archiver = Archiver::start(&[&source.listen], &dir, &["--keep", "1s"]);
        wait_until_archived(source);
        archiver.stop();
    }

    assert_eq!(beachd(&["verify", text(&dir)], b"").ok().matches("no damage").count(), 2);
    let refusal = beachd(&["export", "--from", text(&dir)], b"");
    refusal.fails(1, "several cluster uids");
    let folders = refusal.stderr.split("--from ").skip(1).filter_map(|it| it.split(' ').next());
    let exports: String = folders.map(|it| beachd(&["export", "--from", it], b"").ok()).collect();
    assert!(exports.contains("\"one\"") && exports.contains("\"other\""), "{exports}");
}

/// Guarantee: B22
#[test]
fn file_counts_only_after_its_command() {
    let source = Beachd::start_with(&["--expect-archive"]);
    let [gate, copy] = ["gate", "copy"].map(|name| source.scratch().join(name));
    let command = format!("test -e {} && cp \"$BEACH_PATH\" {}", text(&gate), text(&copy));
    fs::create_dir(&copy).unwrap();
    let archiver = follow(&source, &["--after", &command]);
    source.ctl(&["put", "tide", "high"]).ok();
    wait_until("a piece", || !archiver.files("piece").is_empty());
    wait_until("the failure", || archiver.log().contains("--after"));
    assert_eq!(status(&source)["archive"]["index"], Value::Null);

    fs::write(gate, "").unwrap();
    wait_until_archived(&source);
    assert!(beachd(&["export", "--from", text(&copy)], b"").ok().contains("high"));
    wait_until("its status", || source.ctl(&["status"]).stderr.contains("would lose nothing"));

    source.ctl(&["put", "tide", "last"]).ok();
    archiver.stop();
    assert!(beachd(&["export", "--from", text(&copy)], b"").ok().contains("last"));
}

/// Both histories have the same terms, and the same revision at the end of the base.
#[test]
#[ignore = "long"]
fn reset_to_an_old_image_is_a_gap() {
    let mut source = Beachd::start();
    source.ctl(&["put", "common", "1"]).ok();
    source.stop();
    let image = source.scratch().join("image");
    testkit::copy_dir(&source.data(), &image);
    source.restart();
    let lost = client(&source.listen).put(b"lost", b"1").unwrap().last_seq.to_string();
    source.wait_for_time_mark();
    let old_base = follow(&source, &[]).files("backup").remove(0);

    source.stop();
    fs::remove_dir_all(source.data()).unwrap();
    fs::rename(image, source.data()).unwrap();
    source.restart();
    let other = Archiver::start(&[&source.listen], &source.scratch().join("other"), &[]);
    source.ctl(&["put", "first", "1"]).ok();
    source.wait_for_time_mark();
    source.ctl(&["put", "second", "1"]).ok();
    let archiver = follow(&source, &[]);
    wait_until("a second base", || archiver.files("backup").len() == 2);
    assert!(archiver.log().contains("the archive has a gap"), "{}", archiver.log());

    let dir = archiver.stop();
    assert_eq!(beachd(&["export", "--from", &dir], b"").ok(), source.ctl(&["export"]).ok());
    let old = beachd(&["export", "--from", &dir, "--at", &lost], b"").ok();
    assert!(old.contains("lost") && !old.contains("first"), "{old}");

    // The operator merges the folders of both histories.
    let copy = other.files("backup")[0].with_file_name(old_base.file_name().unwrap());
    let merged = other.stop();
    fs::copy(old_base, copy).unwrap();
    beachd(&["verify", &merged], b"").fails(1, "different histories");
    beachd(&["export", "--from", &merged], b"").fails(1, "different histories");
}

#[test]
#[ignore = "long"]
fn two_archivers_share_an_archive_through_a_rolling_restart() {
    let mut cluster = Cluster::start(3);
    let dir = cluster.dir.path().join("archive");
    // Each one learns the other members from its only endpoint.
    let archivers =
        [1, 2].map(|id| Archiver::start(&[cluster.node(id).listen.to_string()], &dir, &[]));
    for id in 1..=3 {
        cluster.terminate(id);
        (0..50).for_each(|n| cluster.put(format!("{id}/{n}").as_bytes(), b"1"));
        cluster.spawn(id);
        cluster.wait_ready(&[id]);
    }
    wait_until("a current archive", || {
        let lag = |id| metric(cluster.daemon(id), "beachd_archive_lag_entries");
        lag(cluster.leader()) == 0.0
    });
    drop(archivers);

    assert!(!beachd(&["verify", text(&dir)], b"").ok().contains("gap"));
    assert_eq!(beachd(&["export", "--from", text(&dir)], b"").ok().lines().count(), 150);
}

#[test]
#[ignore = "long"]
fn split_ends_the_archiver() {
    let mut cluster = Cluster::at([Place::for_regions()]);
    cluster.spawn_with(1, &[]);
    cluster.wait_ready(&[1]);
    cluster.put(b"zebra", b"1");
    let dir = cluster.dir.path().join("archive");
    let mut archiver = Archiver::start(&cluster.endpoints(), &dir, &[]);
    cluster.ctl(&["region", "split", "--yes", "m"]).ok();
    assert_eq!(archiver.wait(), Some(1));
    assert!(archiver.log().contains("several regions"), "{}", archiver.log());

    assert!(beachd(&["export", "--from", text(&dir)], b"").ok().contains("zebra"));
    cluster.ctl(&["backup", "--follow", text(&dir)]).fails(1, "several regions");
}

#[test]
fn backup_without_history_is_small_and_passes_a_pipe() {
    let source = Beachd::start_with(&["--compression", "none"]);
    let mut old = client(&source.listen);
    let lease = old.grant_lease(Duration::from_secs(3_600)).unwrap().id;
    old.put_with_lease(b"lock", b"anna", lease).unwrap();
    let revisions =
        Vec::from_iter((0..50).map(|n| old.put(b"tide", &[n; 8_000]).unwrap().last_seq));
    let [whole, small] = ["whole", "small"].map(|name| source.scratch().join(name));
    source.ctl(&["backup", text(&whole)]).ok();
    source.ctl(&["backup", text(&small), "--no-history"]).ok();
    let [whole, small] = [whole, small].map(|path| fs::read(path).unwrap());
    assert!(small.len() * 20 < whole.len(), "{} and {} bytes", small.len(), whole.len());

    let status = status(&source);
    for (name, bytes) in [("from-whole", &whole), ("from-small", &small)] {
        let report = beachd(&["verify", "-"], bytes).ok();
        assert!(report.contains(status["cluster_uid"].as_str().unwrap()), "{report}");

        let data = source.scratch().join(name);
        let args = ["restore", "--no-start", "--from", "-", "--data-dir", text(&data)];
        beachd(&args, &bytes[..bytes.len() - 1]).fails(1, "incomplete");
        assert!(!data.exists());
        beachd(&args, bytes).ok();
        let restored = Daemon::start(&data, &[]);
        let mut new = client(&restored.listen);
        assert!(entries(&mut new) == entries(&mut old));
        assert_eq!(new.get_lease_with_keys(lease).unwrap().unwrap().1, ["lock"]);
    }
    let earlier = revisions[10].to_string();
    beachd(&["export", "--from", "-", "--at", &earlier], &whole).ok();
    beachd(&["export", "--from", "-", "--at", &earlier], &small).fails(1, "history");
}
