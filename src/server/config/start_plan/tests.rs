//! Each row goes from the words of a command and the files on a simulated disk to the plan.

use super::*;
use crate::config::etcd_flags::{self, Invocation};
use crate::config::{Given, Problems};
use beachdb_base::access::RosterChange;
use beachdb_base::address::Address;
use beachdb_env::Disk;
use beachdb_env::sim::{self, SimDisk};
use beachdb_node::Identity;
use std::ffi::OsString;
use std::path::Path;

const DIR: &str = "/data";
const A: &str = "192.0.2.1:2380";
const B: &str = "192.0.2.2:2380";
const MOVED: &str = "192.0.2.9:2380";

const PLAIN: &str = "beachd --data-dir /data --election-timeout 400ms";
const PLAIN_LIST: &str = "--initial-cluster 1=192.0.2.1:2380,2=192.0.2.2:2380";
const ETCD: &str = "etcd --data-dir /data --election-timeout 400 --name b";
const URL: &str = "--initial-advertise-peer-urls http://192.0.2.2:2380";
const LIST: &str = "--initial-cluster a=http://192.0.2.1:2380,b=http://192.0.2.2:2380";
const EXISTING: &str = "--initial-cluster-state existing";
const FORCE: &str = "--force-new-cluster";
const RESTORE: &str = "beachd restore --from /backup --election-timeout 400ms --data-dir /data";
/// One and a half of the election timeout in these commands.
const SHORT_NS: u64 = 600_000_000;

/// A part of a data directory.
#[derive(Clone, Copy, Debug)]
enum Has {
    /// Node 7 of the cluster `lake`, which it has founded.
    Founder,
    /// The same node, which has joined the cluster.
    Joiner,
    RemovedRegion,
    /// The files of `etcdutl snapshot restore` for member b, with these addresses in its list.
    Etcdutl(&'static [&'static str]),
    UsedByEtcd,
    WaitingSeed,
    ChosenSeed,
    DamagedImport,
    ForcedMark,
    Script,
    InnerDataDir,
}
use Has::*;

fn write(disk: &SimDisk, part: Has) {
    let file = |name: &str, content: &[u8]| disk.write_file(Path::new(DIR).join(name), content);
    let import = format!(
        r#"{{"version":1,"hash":5,"members":{{"name":"b","list":["a=http://{A}","b=http://{B}"]}}}}"#
    );
    match part {
        Founder | Joiner => {
            let joining = matches!(part, Joiner);
            let own =
                Identity { cluster_id: "lake".into(), node_id: NodeId(7), incarnation: 1, joining };
            disk.create_dir_all(DIR.as_ref()).unwrap();
            Identity::open_or_create(disk, DIR.as_ref(), own).unwrap();
        }
        // Only a running node writes this mark, so `plan` sets it.
        RemovedRegion => {}
        Etcdutl(list) => {
            file("member/snap/db", b"");
            file("member/wal/0000000000000000-0000000000000000.wal", &wal_of_etcdutl(list));
        }
        UsedByEtcd => file("member/wal/0000000000000001-0000000000000009.wal", b""),
        WaitingSeed => file("beachdb-seed/IMPORT", import.as_bytes()),
        ChosenSeed => file("beachdb-seed.chosen/IMPORT", import.as_bytes()),
        DamagedImport => file("beachdb-seed/IMPORT", b"{"),
        ForcedMark => file("FORCED", b""),
        Script => file("start.sh", b""),
        InnerDataDir => file("node/IDENTITY", b""),
    }
}

/// The records of a restore, in protobuf: the own id, one entry for each member, and a snapshot.
fn wal_of_etcdutl(addresses: &[&str]) -> Vec<u8> {
    let number = |value: u8| vec![1 << 3, value];
    let bytes = |tag: u8, data: &[u8]| [&[tag << 3 | 2, data.len() as u8], data].concat();
    let mut records = vec![(1, number(2))];
    for address in addresses {
        let (id, name) = if *address == A { (1, "a") } else { (2, "b") };
        let member = format!(r#"{{"id":{id},"name":"{name}","peerURLs":["http://{address}"]}}"#);
        records.push((2, [number(1), bytes(4, &bytes(4, member.as_bytes()))].concat()));
    }
    records.push((5, number(addresses.len() as u8)));

    let mut wal = Vec::new();
    let mut crc = 0;
    for (kind, data) in records {
        crc = beachdb_base::checksum::extend(crc, &data);
        let mut checksum = vec![2 << 3];
        checksum.extend([0, 7, 14, 21].map(|shift| (crc >> shift) as u8 | 0x80));
        checksum.push((crc >> 28) as u8);

        let record = [number(kind), checksum, bytes(3, &data)].concat();
        wal.extend((record.len() as u64).to_le_bytes());
        wal.extend(record);
        wal.resize(wal.len().next_multiple_of(8), 0);
    }
    wal
}

fn disk_with(parts: &[Has]) -> SimDisk {
    let disk = sim::env(1).1.disk;
    disk.write_file("/backup", b"");
    parts.iter().for_each(|part| write(&disk, *part));
    disk
}

/// The translation gets an empty disk, because it must not depend on the directory.
fn given(command: &[&str]) -> Given {
    let words = command.iter().flat_map(|part| part.split(' ')).map(OsString::from);
    match etcd_flags::translate(words, [], &sim::env(1).1.disk) {
        Invocation::Run(line) => Given::read_flags(&line.words).unwrap().1,
        other => panic!("{command:?}: {other:?}"),
    }
}

fn load(command: &[&str], parts: &[Has]) -> Result<Config, Problems> {
    given(command).load(&disk_with(parts))
}

fn plan(command: &[&str], parts: &[Has]) -> Result<StartPlan, Refusal> {
    let config = load(command, parts).unwrap();
    let mut directory = Directory::read(&disk_with(parts), &config.settings);
    directory.is_removed = parts.iter().any(|part| matches!(part, RemovedRegion));
    let at = config.advertised(&config.addresses);
    StartPlan::new(&config, &at, config.purpose != Purpose::Run, directory)
}

fn hash(address: &str) -> u64 {
    RosterChange::node_at(&Address::parse(address).unwrap()).0
}

fn initial(list: &[(u64, &str)]) -> Bootstrap {
    Bootstrap::Initial(list.iter().map(|(node, at)| (NodeId(*node), (*at).to_owned())).collect())
}

#[test]
fn steps_follow_from_flags_and_directory() {
    use Force::{AlreadyDone, NotAsked, Recover};
    use SeedState::{Chosen, Waiting};
    use Source::{Directory as AsItIs, Import, Restore};

    // The source, whether the guard comes early, the force, and whether the first region opens.
    type Steps = (Source, bool, Force, bool);
    let table: &[(&[&str], &[Has], Steps)] = &[
        (&[PLAIN], &[], (AsItIs, false, NotAsked, true)),
        (&[PLAIN], &[Founder], (AsItIs, false, NotAsked, true)),
        (&[PLAIN], &[RemovedRegion], (AsItIs, false, NotAsked, false)),
        (&[PLAIN], &[Script], (AsItIs, false, NotAsked, true)),
        (&[ETCD], &[Script], (AsItIs, true, NotAsked, true)),
        (&[ETCD], &[Script, InnerDataDir], (AsItIs, false, NotAsked, true)),
        (&[RESTORE], &[], (Restore, false, NotAsked, true)),
        (&[RESTORE], &[RemovedRegion], (Restore, false, NotAsked, true)),
        (&[RESTORE, "-- --name b", URL], &[Script], (Restore, true, NotAsked, true)),
        (&[ETCD, URL], &[Etcdutl(&[A, B])], (Import(Waiting), true, NotAsked, true)),
        (&[ETCD, URL, LIST], &[Etcdutl(&[B])], (Import(Chosen), true, NotAsked, true)),
        (&[ETCD], &[Founder, Etcdutl(&[B])], (Import(Chosen), true, NotAsked, true)),
        (&[ETCD], &[RemovedRegion, Etcdutl(&[B])], (Import(Chosen), true, NotAsked, true)),
        (&[ETCD], &[DamagedImport, Etcdutl(&[B])], (Import(Chosen), true, NotAsked, true)),
        (&[ETCD, URL], &[WaitingSeed], (AsItIs, true, NotAsked, true)),
        (&[ETCD, URL], &[ChosenSeed], (AsItIs, true, NotAsked, true)),
        (&[ETCD], &[Founder, ForcedMark], (AsItIs, false, NotAsked, true)),
        (&[ETCD, FORCE], &[Founder], (AsItIs, false, Recover(None), true)),
        (&[ETCD, FORCE], &[Founder, ForcedMark], (AsItIs, false, AlreadyDone, true)),
        (&[ETCD, FORCE], &[WaitingSeed], (AsItIs, true, Recover(Some(Waiting)), true)),
        (&[ETCD, FORCE], &[ChosenSeed], (AsItIs, true, Recover(Some(Chosen)), true)),
        (&[ETCD, FORCE], &[Etcdutl(&[B])], (Import(Chosen), true, Recover(Some(Chosen)), true)),
        (
            &[ETCD, FORCE],
            &[ChosenSeed, Etcdutl(&[A, B])],
            (Import(Waiting), true, Recover(Some(Waiting)), true),
        ),
    ];
    for (command, parts, expected) in table {
        let StartPlan { source, guards_early, force, first_region } = plan(command, parts).unwrap();
        let steps = (source, guards_early, force, first_region.is_some());
        assert_eq!(steps, *expected, "{command:?} on {parts:?}");
    }
}

#[test]
fn refusals_follow_from_flags_and_directory() {
    let table: &[(&[&str], &[Has], &str)] = &[
        (&[PLAIN], &[UsedByEtcd], "is a data directory of etcd"),
        (&[ETCD], &[UsedByEtcd], "is a data directory of etcd"),
        (&[ETCD], &[Etcdutl(&[B]), UsedByEtcd], "is a data directory of etcd"),
        (&[ETCD, FORCE], &[Founder, UsedByEtcd], "etcd was started on this directory"),
        (&[PLAIN], &[Etcdutl(&[B])], "`beachd etcd` imports it"),
        (&[RESTORE, "-- --name b"], &[Etcdutl(&[B])], "is a data directory of etcd"),
        (&[PLAIN], &[DamagedImport], "IMPORT is damaged"),
        (&[ETCD], &[DamagedImport], "IMPORT is damaged"),
    ];
    for (command, parts, expected) in table {
        let refusal = plan(command, parts).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{command:?} on {parts:?}: {refusal}");
    }
}

#[test]
fn damaged_wal_of_etcdutl_is_named_and_not_imported() {
    let path = "/data/member/wal/0000000000000000-0000000000000000.wal";
    let good = wal_of_etcdutl(&[A, B]);
    let mut other_address = good.clone();
    other_address[good.windows(A.len()).position(|part| part == A.as_bytes()).unwrap()] = b'2';

    let config = load(&[ETCD], &[]).unwrap();
    for wal in (0..good.len()).map(|len| &good[..len]).chain([&other_address[..]]) {
        let disk = disk_with(&[Etcdutl(&[A, B])]);
        disk.write_file(path, wal);
        let refusal = crate::check_start(&disk, &config).unwrap_err().to_string();
        assert!(refusal.starts_with(&format!("{path} is damaged")), "{refusal}");
    }
}

#[test]
fn opening_follows_from_flags_and_directory() {
    let (a, b) = (hash(A), hash(B));
    let local = "localhost:2380";
    let both = || initial(&[(a, A), (b, B)]);
    let member = || initial(&[(a, A), (7, B)]);
    let moved = "--initial-advertise-peer-urls http://192.0.2.9:2380";
    let invalid = "--initial-cluster nonsense";

    // The node's number, its bootstrap, how long it listens, and whether it keeps its address.
    type Expected = (u64, Bootstrap, u64, bool);
    let table: &[(&[&str], &[Has], Expected)] = &[
        (&[PLAIN], &[], (1, Bootstrap::Alone, LISTEN_NS, false)),
        (&[PLAIN, "--advertise-peer", A], &[], (1, initial(&[(1, A)]), LISTEN_NS, false)),
        (&[PLAIN, PLAIN_LIST], &[], (1, initial(&[(1, A), (2, B)]), SHORT_NS, false)),
        (&[PLAIN, "--join"], &[], (1, Bootstrap::Join, SHORT_NS, false)),
        // Plain flags must name the number that the directory has.
        (&[PLAIN], &[Founder], (1, Bootstrap::Alone, LISTEN_NS, false)),
        (&[ETCD], &[], (hash(local), initial(&[(hash(local), local)]), LISTEN_NS, false)),
        (&[ETCD, URL, LIST], &[], (b, both(), SHORT_NS, false)),
        (&[ETCD, URL, LIST, EXISTING], &[], (b, Bootstrap::Join, SHORT_NS, false)),
        (&[RESTORE, "-- --name a", LIST, EXISTING], &[Founder], (a, both(), SHORT_NS, false)),
        (&[ETCD, URL, EXISTING], &[Founder, Etcdutl(&[A, B])], (b, both(), SHORT_NS, false)),
        (&[ETCD, URL, LIST], &[Etcdutl(&[MOVED])], (b, initial(&[(b, B)]), LISTEN_NS, false)),
        (&[ETCD, URL, EXISTING], &[WaitingSeed], (b, both(), SHORT_NS, false)),
        (&[ETCD, URL], &[Founder, ChosenSeed], (7, member(), SHORT_NS, false)),
        (&[ETCD, URL, LIST], &[Founder], (7, member(), SHORT_NS, false)),
        (&[ETCD, URL, LIST, EXISTING], &[Joiner], (7, member(), SHORT_NS, false)),
        (&[ETCD, moved, LIST], &[Founder], (7, initial(&[(a, A), (7, MOVED)]), SHORT_NS, false)),
        (&[ETCD, URL, invalid], &[Founder], (7, Bootstrap::Join, SHORT_NS, false)),
        (&[ETCD, URL], &[Joiner], (7, Bootstrap::Join, SHORT_NS, false)),
        (&[ETCD], &[Joiner], (7, initial(&[(7, local)]), LISTEN_NS, true)),
    ];
    for (command, parts, expected) in table {
        let config = load(command, parts).unwrap();
        let Opening { bootstrap, listen_ns, keeps_address, is_etcd_member, .. } =
            plan(command, parts).unwrap().first_region.unwrap();
        let opening = (config.get(&settings::NODE_ID), bootstrap, listen_ns, keeps_address);
        assert_eq!(opening, *expected, "{command:?} on {parts:?}");
        assert_eq!(is_etcd_member, command[0] != PLAIN, "{command:?}");
    }
}

#[test]
fn list_must_be_valid_only_without_an_identity() {
    for (flags, expected) in [
        (
            "--initial-cluster a=http://a:1",
            "a=http://a:1: this member, --name b, is not in the list",
        ),
        ("--initial-cluster b=http://a:1,c=http://A:1", "b and c need different URLs"),
        ("--initial-cluster b=http://192.0.2.1:1", "the URL of b is not in --initial-advertise"),
    ] {
        let Problems(problems) = load(&[ETCD, URL, flags], &[]).unwrap_err();
        let [problem] = &problems[..] else { panic!("{flags}: {problems:?}") };
        let problem = problem.to_string();
        assert!(
            problem.starts_with("--initial-cluster=") && problem.contains(expected),
            "{problem}"
        );

        let config = load(&[ETCD, URL, flags], &[Founder]).unwrap();
        assert_eq!(config.get(&settings::CLUSTER_ID), "lake");
        assert_eq!(config.advertise_peer.as_deref(), Some(B));
    }
}

#[test]
fn listed_name_may_resolve_to_the_advertised_address() {
    let flags = "--initial-cluster b=http://localhost:1 --initial-advertise-peer-urls";
    let config = load(&[ETCD, flags, "http://127.0.0.1:1"], &[]).unwrap();
    assert_eq!(config.get(&settings::NODE_ID), hash("localhost:1"));
    assert!(load(&[ETCD, flags, "http://127.0.0.1:2"], &[]).is_err());
}

#[test]
fn import_of_one_member_warns_of_the_others() {
    let warnings = |list| load(&[ETCD, URL, LIST], &[Etcdutl(list)]).unwrap().warnings;
    assert!(warnings(&[B])[0].starts_with("etcdutl was given only one member"));
    assert_eq!(warnings(&[A, B]), Vec::<String>::new());
}

#[test]
fn flag_before_the_separator_overrides_the_plan() {
    let config = load(&["beachd print-config --cluster-id sea -- --data-dir /data"], &[Founder]);
    let config = config.unwrap();
    assert_eq!(config.get(&settings::CLUSTER_ID), "sea");
    assert_eq!(config.get(&settings::NODE_ID), 7);
}

#[test]
fn changed_directory_counts_for_a_reopening_but_not_for_a_reload() {
    let (given, disk) = (given(&[ETCD, URL, LIST, EXISTING]), disk_with(&[]));
    let mut config = given.load(&disk).unwrap();
    let before = config.status();

    // A leader has offered the number 7.
    write(&disk, Joiner);
    assert_eq!(given.for_running(&config).load_again(&disk).unwrap().status(), before);

    config.adopt_member(given.load_again(&disk).unwrap());
    let restarted = given.load(&disk).unwrap();
    assert_eq!(config.get(&settings::NODE_ID), 7);
    assert_eq!((config.status(), &config.formation), (restarted.status(), &restarted.formation));
}
