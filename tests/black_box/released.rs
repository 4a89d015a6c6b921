//! Data directories of released versions, as `tests/released/make.sh` made them: today's programs
//! find every key and value in them, know their users, and write on.

mod archive;
mod closed;
mod embedded;
mod fleet;
mod frames;
mod imported;
mod layout;
mod notes;
mod numbers;
mod ranges;
mod restored;
mod states;
mod timeline;

use beachdb::client::{AdminRequest, Client, ClientError, ClientOptions, Login, ScanOptions};
use beachdb::engine::manifest::{self, Replay};
use beachdb::engine::{Db, DbOptions};
use beachdb_base::NodeId;
use beachdb_base::access::Token;
use beachdb_env::os::OsDisk;
use beachdb_proto::{ErrorCode, text};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::cluster::Cluster;
use testkit::gateway::{Http, b64};
use testkit::{Daemon, PATIENCE, beachctl, program, refused, wait_until};

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// The last key that was written to the node that was alone: its log has it, and neither its
/// checkpoint nor the cluster.
const LAST: &[u8] = b"only in the log";

/// The header lines of a call without a login.
const NO_LOGIN: &str = "Host: localhost\r\n";

/// The directories of one release.
struct Release {
    dir: PathBuf,
    /// Removed at the end.
    _temporary: tempfile::TempDir,
}

impl Release {
    /// Copies of all there are.
    fn all() -> Vec<Self> {
        let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");
        let paths =
            fs::read_dir(kept).expect("listed").map(|entry| entry.expect("an entry").path());
        let archives = paths.filter(|path| path.extension().is_some_and(|e| e == "gz"));
        let all: Vec<Self> = archives.map(|archive| Self::unpack(&archive)).collect();
        assert!(!all.is_empty(), "nothing is kept in {kept}");
        all
    }

    /// Copies of those that have this directory.
    fn with(name: &str) -> Vec<Self> {
        let some: Vec<Self> =
            Self::all().into_iter().filter(|one| one.path(name).exists()).collect();
        assert!(!some.is_empty(), "no release has {name}");
        some
    }

    fn unpack(archive: &Path) -> Self {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(archive).arg("-C").arg(temporary.path());
        assert!(tar.status().expect("tar is there").success(), "{}", archive.display());
        let mut unpacked = fs::read_dir(temporary.path()).expect("listed");
        let dir = unpacked.next().expect("a release").expect("an entry").path();
        Self { dir, _temporary: temporary }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// What the release itself found in the node that was alone.
    fn contents(&self) -> Contents {
        let scan = fs::read_to_string(self.path("alone.scan")).expect("kept");
        let bytes = |digits: &str| text::from_hex(digits).expect("hex digits");
        let entry = |line: &str| line.split_once('\t').map(|(k, v)| (bytes(k), bytes(v)));
        let all: Contents = scan.lines().map(|line| entry(line).expect("KEY<TAB>VALUE")).collect();
        assert!(all.len() > 600 && all.contains_key(LAST), "{} keys", all.len());
        all
    }

    /// The same without the last one.
    fn contents_before(&self) -> Contents {
        let mut all = self.contents();
        all.remove(LAST);
        all
    }

    /// Restores a checkpoint or a backup as the cluster `new`, and returns its data directory.
    fn restore(&self, checkpoint: &str) -> PathBuf {
        let data = self.path("restored");
        let mut restore = program(testkit::beachd_program());
        restore.args(["restore", "--no-start", "--cluster-id", "new", "--data-dir"]).arg(&data);
        let restored = restore.arg("--from").arg(self.path(checkpoint)).output().expect("it runs");
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        data
    }

    /// The calls that the release answered on this node: path, request, and response.
    fn calls(&self, node: &str) -> Vec<(String, Value, Value)> {
        let calls = fs::read_to_string(self.path(&format!("{node}.calls"))).expect("kept");
        let json = |text| serde_json::from_str(text).expect("JSON");
        let call = |line| match str::split(line, '\t').collect::<Vec<_>>()[..] {
            [path, request, response] => (path.to_owned(), json(request), json(response)),
            _ => panic!("{line}"),
        };
        calls.lines().map(call).collect()
    }

    fn login(&self, user: &str) -> Option<Login> {
        let token = fs::read_to_string(self.path(&format!("{user}.token"))).expect("kept");
        let token = Token::parse(token.trim()).expect("a token");
        Some(Login { user: user.to_owned(), token })
    }
}

fn client(at: SocketAddr, login: Option<Login>) -> Result<Client, ClientError> {
    let mut options = ClientOptions::new([at.to_string()]);
    (options.timeout, options.login) = (PATIENCE, login);
    Client::with_options(options)
}

fn ctl(daemon: &Daemon, args: &[&str]) -> String {
    let at = daemon.listen.to_string();
    beachctl(&[&["--endpoints", &at, "--timeout", "60s"], args].concat(), b"").ok()
}

fn dump(client: &mut Client) -> Contents {
    let entries = client.scan(ScanOptions::default()).map(|entry| entry.expect("a scan"));
    entries.map(|entry| (entry.key.to_vec(), entry.value.to_vec())).collect()
}

/// Reads the manifest of a node that is not running. Also returns the highest version of its edits.
fn read_manifest(data: &Path) -> (Replay, u8) {
    let (disk, dir) = (OsDisk::new(), data.join("engine"));
    let number = manifest::read_current(&disk, &dir).expect("valid").expect("a manifest");
    let path = dir.join(format!("{number:016x}.manifest"));
    let mut version = 0;
    let replay = manifest::replay(&disk, &path, Some(number), &mut |found, _| {
        version = version.max(found.edit.version());
    });
    (replay.expect("valid"), version)
}

/// Not by `assert_eq`, which would print megabytes.
fn assert_same(found: &Contents, expected: &Contents) {
    let differs = |(key, value): &(&Vec<u8>, &Vec<u8>)| found.get(*key) != Some(value);
    let wrong = expected.iter().find(differs).map(|(key, _)| key.escape_ascii().to_string());
    assert_eq!((wrong, found.len()), (None, expected.len()));
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_node_serves_its_data_to_its_users() {
    for release in Release::all() {
        let (data, mut expected) = (release.path("alone"), release.contents());
        for start in 0..2 {
            let daemon = Daemon::start(&data, &["--memtable-size", "1MiB"]);
            let as_user = |name| client(daemon.listen, release.login(name)).expect("a user");
            let mut root = as_user("root");
            assert_same(&dump(&mut root), &expected);
            let stranger = client(daemon.listen, None).and_then(|mut c| c.get(LAST));
            assert_eq!(stranger.expect_err("a stranger").code(), Some(ErrorCode::Unauthenticated));
            assert!(as_user("app").get(b"new/001").expect("his right").is_some());
            let denied = as_user("app").get(b"old/002").expect_err("not his");
            assert_eq!(denied.code(), Some(ErrorCode::PermissionDenied), "{denied}");
            // More than a memtable, above all that is there.
            for n in 0..40 {
                let (key, value) = (format!("old/{n:03}"), vec![start; 40 << 10]);
                root.put(key.as_bytes(), &value).expect("a put");
                expected.insert(key.into_bytes(), value);
            }
            assert_same(&dump(&mut root), &expected);
            assert!(daemon.terminate().0.success());
        }
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_checkpoint_becomes_a_node() {
    for release in Release::all() {
        let daemon = Daemon::start(&release.restore("checkpoint"), &["--cluster-id", "new"]);
        let mut client = client(daemon.listen, release.login("root")).expect("a user");
        assert_same(&dump(&mut client), &release.contents_before());
        client.put(b"after", b"it").expect("a put");
    }
}

/// The third member had been given up by `beachd rejoin`: only such a directory has an `IDENTITY`
/// of version 2.
/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_cluster_takes_its_third_member_back() {
    for release in Release::all() {
        let mut cluster = Cluster::prepared(3);
        cluster.args.extend(["--cluster-id", "three"].map(str::to_owned));
        for node in &cluster.nodes {
            let member = release.path(&format!("member-{}", node.id));
            let identity = fs::read_to_string(member.join("IDENTITY")).expect("kept");
            let version =
                if node.id == 3 { "beachdb-identity 2\n" } else { "beachdb-identity 1\n" };
            assert!(identity.starts_with(version), "{identity}");
            fs::rename(member, &node.data).expect("one file system");
        }
        let (code, stderr) = refused(&cluster.node(3).data, &["--node-id", "3"]);
        assert!(code == Some(1) && stderr.contains("cluster-id three"), "{code:?}: {stderr}");
        for node in 1..=3 {
            cluster.spawn(node);
        }
        cluster.wait_ready(&[1, 2]);
        let at = cluster.node(cluster.leader()).listen;
        let mut client = client(at, None).expect("it leads");
        let mut expected = release.contents_before();
        assert_same(&dump(&mut client), &expected);
        let peer = cluster.node(3).peer.to_string();
        client.admin(&AdminRequest::Remove(NodeId(3))).expect("the old incarnation goes");
        let add = AdminRequest::Add { node: NodeId(3), peer_address: &peer };
        client.admin(&add).expect("the new one comes");
        client.admin(&AdminRequest::Promote(NodeId(3))).expect("it has caught up");
        client.put(b"after", b"it").expect("a put");
        expected.insert(b"after".to_vec(), b"it".to_vec());
        cluster.settle();
        for node in 1..=3 {
            let found = cluster.dump(node).into_iter();
            let found = found.map(|entry| (entry.key.to_vec(), entry.value.to_vec())).collect();
            assert_same(&found, &expected);
        }
    }
}

/// `examples/embedded.rs` made it, and was killed during the flush of its third run.
/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_embedded_database_has_its_data() {
    for release in Release::all() {
        let path = release.path("embedded");
        let contents = |db: &Db| -> Contents {
            let entries = db.iter().map(|entry| entry.expect("a scan"));
            entries.map(|entry| (entry.key.to_vec(), entry.value.to_vec())).collect()
        };
        let mut expected: Contents =
            [("city/lima", "Peru"), ("city/oslo", "Norway"), ("visits", "3")]
                .map(|(key, value)| (key.into(), value.into()))
                .into();
        for visit in ["4", "5"] {
            let db = Db::open(&path, DbOptions::default()).expect("it opens");
            assert_eq!(contents(&db), expected);
            db.put(b"visits", visit.as_bytes()).expect("a put");
            db.flush().expect("a flush");
            expected.insert(b"visits".to_vec(), visit.into());
            assert_eq!(contents(&db), expected);
            db.close().expect("closed");
        }
    }
}

fn assert_same_response(http: &mut Http, headers: &str, call: &(String, Value, Value)) {
    let (path, request, expected) = call;
    let (status, found) = http.post_with(path, headers, &request.to_string());
    assert_eq!(status, 200, "{path} {request}: {found}");
    let found: Value = serde_json::from_str(&found).expect("JSON");
    let [found, expected] = [found, expected.clone()].map(|mut response| {
        // The term and the remaining time of a lease change.
        response
            .as_object_mut()
            .expect("an object")
            .retain(|name, _| name != "header" && name != "TTL");
        response
    });
    assert_eq!(found, expected, "{path} {request}");
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_history_leases_and_roles_are_kept() {
    for release in Release::with("history") {
        let calls = release.calls("history");
        // Ten revisions change a key, and seven calls are not ranges. 70f3bfb has more revisions.
        assert!(calls.len() >= 17, "{} calls", calls.len());
        let daemon = Daemon::start(&release.path("history"), &[]);
        let mut http = Http::connect(daemon.listen);
        calls.iter().for_each(|call| assert_same_response(&mut http, NO_LOGIN, call));
        for (lease, name) in [(1, "flushed"), (2, "logged")] {
            let token = Token::parse(&format!("password-of-{name}")).expect("a token");
            client(daemon.listen, Some(Login { user: name.to_owned(), token })).expect("a login");
            http.ok("lease/revoke", &json!({"ID": lease}));
            let leased = http.ok("kv/range", &json!({"key": b64(&format!("{name}/leased"))}));
            assert_eq!(leased["kvs"], Value::Null, "the key ends with its lease");
        }
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_checkpoint_has_leases_and_roles() {
    for release in Release::with("history-checkpoint") {
        let daemon =
            Daemon::start(&release.restore("history-checkpoint"), &["--cluster-id", "new"]);
        let mut calls = release.calls("history");
        let last_range = calls.iter().rposition(|(path, ..)| path == "kv/range").expect("a range");
        // A restored cluster has no older revisions.
        calls[last_range].1["revision"] = 0.into();
        let mut http = Http::connect(daemon.listen);
        calls[last_range..].iter().for_each(|call| assert_same_response(&mut http, NO_LOGIN, call));
    }
}

/// Guarantee: B10
#[test]
#[ignore = "long"]
fn released_split_node_serves_its_regions() {
    for release in Release::with("split") {
        let data = release.path("split");
        let moved = fs::read_to_string(data.join("regions/2/IDENTITY")).expect("kept");
        assert!(moved.starts_with("beachdb-identity 3\n"), "{moved}");
        // On 127.0.0.1, a connection of another test may have a port of the child.
        let place = testkit::cluster::Place::for_regions();
        let [listen, peer, http] = [place.listen, place.peer, place.http].map(|at| at.to_string());
        let ports = ["--listen", &listen, "--peer-listen", &peer, "--http", &http];
        let daemon = Daemon::start(&data, &[&["--cluster-id", "shore"], &ports[..]].concat());
        // The stored map has the addresses of the release's run, so the log names the child's.
        let mut child = None;
        wait_until("the child", || {
            let log = daemon.log();
            let line = log.lines().find(|line| line.contains("regions: ready"));
            child =
                line.and_then(|line| line.split("listen=").nth(1)?.split(' ').next()?.parse().ok());
            child.is_some()
        });
        for (at, keys) in
            [(daemon.listen, ["anchor", "buoy"]), (child.expect("ready"), ["mast", "net"])]
        {
            let mut client = client(at, None).expect("it listens");
            for (key, value) in keys.into_iter().zip(["before the split", "after the split"]) {
                let found = client.get(key.as_bytes()).expect("a get");
                assert_eq!(found.expect("it exists").value, value.as_bytes(), "{key}");
                client.put(key.as_bytes(), b"again").expect("a put");
            }
        }
    }
}
