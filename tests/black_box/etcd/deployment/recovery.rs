//! etcd's runbooks for lost data and for a lost majority, with the settings of Bitnami's chart.

use super::*;
use crate::etcd::etcdctl;

/// Three members, which may not run.
struct Site {
    dir: tempfile::TempDir,
    members: [Member; 3],
}

impl Site {
    fn new() -> Option<Self> {
        let members = ["a", "b", "c"].map(|name| {
            let [client, peer, metrics] = [(); 3].map(|()| reserve_address());
            Member { name, client, peer, metrics }
        });
        has_etcdctl().then(|| Self { dir: tempfile::tempdir().unwrap(), members })
    }

    fn command(&self, at: usize, more: &str) -> Command {
        let Member { name, client, peer, metrics } = self.members[at];
        let line = format!(
            "etcd --name={name} --listen-client-urls=http://{client} --peer-auto-tls
             --listen-peer-urls=https://{peer} --listen-metrics-urls=http://{metrics}
             --auth-token=jwt,priv-key=jwt.pem --election-timeout=3000 {more}"
        );
        beachd(self.dir.path(), &line)
    }

    fn start(&self, at: usize, more: &str) -> Daemon {
        let Member { name, client, metrics, .. } = self.members[at];
        Daemon::spawn(self.command(at, more), &self.dir.path().join(name), client, metrics)
    }

    fn serve(&self, at: usize, more: &str) -> Daemon {
        let mut daemon = self.start(at, more);
        wait_for_page(&mut daemon, "/readyz");
        daemon
    }

    #[track_caller]
    fn etcdctl(&self, at: usize, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let (code, said) =
            run(etcdctl_command(&[self.members[at].client], &words).current_dir(&self.dir));
        assert_eq!(code, Some(0), "{line}: {said}");
        said
    }

    /// Saves the snapshots `old` and `new`, in which the key `k` has these values.
    fn save_snapshots(&self) -> Daemon {
        let source = self.serve(0, "--data-dir=source");
        for name in ["old", "new"] {
            self.etcdctl(0, &format!("put k {name}"));
            self.etcdctl(0, &format!("snapshot save {name}"));
        }
        source
    }
}

/// Guarantee: B16
#[test]
fn majority_with_the_same_snapshot_serves() {
    let Some(site) = Site::new() else { return };
    site.save_snapshots().kill();
    let list = list_of(&site.members);
    for (Member { name, peer, .. }, file) in site.members.iter().zip(["old", "new", "new"]) {
        let flags =
            format!("--initial-cluster={list} --initial-advertise-peer-urls=https://{peer}");
        site.etcdctl(
            0,
            &format!("snapshot restore {file} --name={name} --wal-dir={name}.log {flags}"),
        );
    }

    // Two members are a majority, but they disagree. A restart does not repeat the import.
    let start = |at: usize| site.start(at, &format!("--wal-dir={}.log", site.members[at].name));
    let [a, b] = [0, 1].map(start);
    wait_until("the refusal", || b.log().contains("need the same etcd backup"));
    assert_eq!(get(b.http, "/readyz").0, 503);
    b.kill();

    for daemon in &mut [a, start(1), start(2)] {
        wait_for_page(daemon, "/readyz");
        assert_eq!(etcdctl(daemon.listen, &["get", "k"]).unwrap(), "k\nnew\n");
        wait_until("the link", || daemon.log().contains("established TCP streaming connection"));
    }
    assert!(site.dir.path().join("a.etcd/member.etcd/snap/db").exists());
}

#[test]
fn restored_member_directory_replaces_the_data_unless_etcd_has_run() {
    let Some(site) = Site::new() else { return };
    site.save_snapshots().kill();
    site.etcdctl(0, "snapshot restore old --data-dir=restored");
    let path = |name: &str| site.dir.path().join(name);
    fs::remove_dir_all(path("source/member")).unwrap();
    fs::rename(path("restored/member"), path("source/member")).unwrap();

    let wal = path("source/member/wal/0000000000000000-0000000000000000.wal");
    let wal = fs::File::options().write(true).open(wal).unwrap();
    let append = |byte| std::os::unix::fs::FileExt::write_all_at(&wal, &[byte], 4_096).unwrap();
    append(1);
    let (code, said) = run(&mut site.command(0, "--data-dir=source"));
    assert!(code == Some(1) && said.contains("etcd was started on this directory"), "{said}");

    append(0);
    let _daemon = site.serve(0, "--data-dir=source");
    assert_eq!(site.etcdctl(0, "get k"), "k\nold\n");
    assert!(path("source/replaced-1/IDENTITY").exists());

    let restore = "restore source/member.etcd/snap/db --data-dir copy";
    let (code, said) = run(&mut beachd(site.dir.path(), restore));
    assert!(code == Some(1) && said.contains("--skip-hash-check"), "{said}");
    let (code, said) = run(beachd(site.dir.path(), restore).arg("--skip-hash-check"));
    assert_eq!(code, Some(0), "{said}");
}

/// Guarantee: B17
#[test]
fn forcing_acts_once_and_on_one_member() {
    let Some(site) = Site::new() else { return };
    let list = format!("--initial-cluster={}", list_of(&site.members[..2]));
    let forced = format!("{list} --force-new-cluster");
    let both = [site.start(1, &list), site.serve(0, &list)];
    site.etcdctl(0, "put k v");
    both.into_iter().for_each(Daemon::kill);

    let forcing = std::net::TcpListener::bind(site.members[1].peer).unwrap();
    let (code, said) = run(&mut site.command(0, &forced));
    assert!(code == Some(1) && said.contains("may be forcing too"), "{said}");
    drop(forcing);

    let a = site.serve(0, &forced);
    let (code, said) = run(&mut site.command(1, &forced));
    assert!(code == Some(1) && said.contains("has a leader"), "{said}");
    assert_eq!(site.etcdctl(0, "get k"), "k\nv\n");
    a.kill();

    // Each recovery gives the node a new incarnation.
    let identity = || fs::read(site.dir.path().join("a.etcd/IDENTITY")).unwrap();
    let first = identity();
    for (flags, is_same) in [(&forced, true), (&list, true), (&forced, false)] {
        site.serve(0, flags).kill();
        assert_eq!(identity() == first, is_same, "{flags}");
    }
}

/// Guarantee: B17
#[test]
fn forcing_is_refused_beside_a_majority_without_a_leader() {
    let Some(site) = Site::new() else { return };
    let list = format!("--initial-cluster={}", list_of(&site.members));
    let mut all = [0, 1, 2].map(|at| site.start(at, &list));
    all.iter_mut().for_each(|daemon| wait_for_page(daemon, "/readyz"));
    all.into_iter().for_each(Daemon::kill);

    let mut electing = [1, 2].map(|at| site.start(at, "--election-timeout=60000"));
    electing.iter_mut().for_each(|daemon| wait_for_page(daemon, "/healthz"));
    let (code, said) = run(&mut site.command(0, "--force-new-cluster"));
    assert!(code == Some(1) && said.contains("a running majority"), "{said}");
}

#[test]
fn forcing_is_refused_on_a_cut_log() {
    let Some(site) = Site::new() else { return };
    let daemon = site.serve(0, "--data-dir=copy");
    site.etcdctl(0, "put k v");
    daemon.kill();

    let files = std::fs::read_dir(site.dir.path().join("copy/raft")).unwrap();
    let segments = files.map(|file| file.unwrap().path());
    let newest = segments.filter(|path| path.extension() == Some("rlog".as_ref())).max().unwrap();
    std::fs::File::options().write(true).open(newest).unwrap().set_len(100).unwrap();

    let (code, said) = run(&mut site.command(0, "--data-dir=copy --force-new-cluster"));
    assert!(code == Some(1) && said.contains("copy it again"), "{said}");
}

#[test]
fn forcing_ends_the_wait_of_an_import() {
    let Some(site) = Site::new() else { return };
    site.save_snapshots().kill();
    let (list, peer) = (list_of(&site.members), site.members[0].peer);
    let flags = format!("--initial-cluster={list} --initial-advertise-peer-urls=https://{peer}");
    site.etcdctl(0, &format!("snapshot restore old --name=a {flags}"));
    let mut waiting = site.start(0, "");
    wait_for_page(&mut waiting, "/healthz");
    waiting.kill();

    let _daemon = site.serve(0, "--force-new-cluster");
    assert_eq!(site.etcdctl(0, "get k"), "k\nold\n");
}

#[test]
fn unicode_names_survive_a_restore() {
    let Some(site) = Site::new() else { return };
    let source = site.serve(0, "--data-dir=source");
    let ctl =
        |line: &str| etcdctl(site.members[0].client, &Vec::from_iter(line.split('|'))).unwrap();
    for line in [
        "user|add|root:r",
        "user|add|Jörg M:j",
        "role|add|read all",
        "user|grant-role|Jörg M|root",
        "user|grant-role|root|root",
        "auth|enable",
        "--user=Jörg M:j|lease|grant|600",
    ] {
        ctl(line);
    }
    site.etcdctl(0, "--user=root:r snapshot save file");
    source.kill();
    site.etcdctl(0, "snapshot restore file --data-dir=a.etcd");

    for flags in ["--data-dir=source", ""] {
        let _daemon = site.serve(0, flags);
        assert!(ctl("--user=Jörg M:j|role|list").contains("read all"));
    }
}

/// Guarantee: B16
#[test]
fn restored_members_may_have_different_tokens() {
    let Some(site) = Site::new() else { return };
    site.save_snapshots().kill();
    let list = list_of(&site.members);
    let start = |at: usize| {
        let Member { name, peer, .. } = site.members[at];
        let flags = format!(
            "--initial-cluster={list} --initial-advertise-peer-urls=https://{peer} \
             --wal-dir={name}.etcd/wal"
        );
        site.etcdctl(0, &format!("snapshot restore new --name={name} {flags}"));
        site.start(at, &format!("{flags} --initial-cluster-token={name}"))
    };

    // The last member finds a cluster that already serves.
    let mut daemons = vec![start(0), start(1)];
    wait_for_page(&mut daemons[0], "/readyz");
    daemons.push(start(2));
    for daemon in &mut daemons {
        wait_for_page(daemon, "/readyz");
        assert_eq!(etcdctl(daemon.listen, &["get", "k"]).unwrap(), "k\nnew\n");
    }
}
