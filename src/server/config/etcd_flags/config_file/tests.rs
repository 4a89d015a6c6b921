use super::super::tests::{invoke, setting};
use super::super::{CommandLine, Invocation};
use beachdb_env::sim::SimDisk;

/// The directory `old.etcd` has data.
fn read(text: &str) -> Result<CommandLine, String> {
    let disk = SimDisk::new(1);
    disk.write_file("etcd.yml", text.as_bytes());
    disk.write_file("old.etcd/IDENTITY", b"");
    match invoke("etcd --config-file etcd.yml", &disk) {
        Invocation::Run(line) => Ok(line),
        Invocation::Refuse(problems) => Err(problems.join("; ")),
        Invocation::Print(text) => panic!("{text}"),
    }
}

fn assert_refused(text: &str, expected: &str) {
    let why = read(text).unwrap_err();
    assert!(why.contains(expected), "{why}");
    assert!(why.len() < 1_000 && !why.contains(['\x1b', '\n', '\u{202e}']), "{why:?}");
}

#[test]
fn keys_have_the_precedence_of_go() {
    for text in [
        "name: b\nname: a",
        "name:\ta",
        "NAME: a",
        "name: a\nName: b",
        "Name: a\nNAME: b",
        "Name: a\nname:",
        "<<: [{name: a}, {name: b}]",
        "<<: {name: b}\nname: a",
        "name: b\n<<: {name: a}",
        "1: &x b\ntrue: &x a\nname: *x",
        "x: [!tag, y]\nname: |-\n  a",
        "{\n\t\"name\":\"b\",\n\t\"name\":\"a\"\n}",
    ] {
        assert_eq!(setting(&read(text).unwrap(), "data-dir").unwrap(), "a.etcd", "{text}");
    }
}

#[test]
fn repeated_section_replaces_the_earlier_one() {
    let text = "listen-client-urls: https://127.0.0.1:1
Client-Transport-Security: {trusted-ca-file: ca}
Client-Transport-Security: {Cert-File: c, key-file: k}";
    let line = read(text).unwrap();
    assert_eq!(setting(&line, "tls-cert").unwrap(), "c");
    assert_eq!(setting(&line, "tls-client-ca"), None);
}

#[test]
fn values_follow_the_type_of_their_setting() {
    for (text, name, expected) in [
        ("max-request-bytes: 1_572_864", "etcd-max-request-size", "1572864"),
        ("heartbeat-interval: 1e2", "heartbeat", "100ms"),
        ("heartbeat-interval: 0144", "heartbeat", "100ms"),
        ("heartbeat-interval: 0X64", "heartbeat", "100ms"),
        ("grpc-keepalive-interval: 5000000000", "keepalive-interval", "5000ms"),
        ("log-outputs: [\na,\nb\n]", "log-outputs", "a,b"),
        ("name: NULL", "node-name", "default"),
        ("name: !!str null", "node-name", "null"),
        ("name: '010'", "node-name", "010"),
        ("name: 010", "node-name", "10"),
        ("name: 1_0", "node-name", "1_0"),
        ("name: 1.10", "node-name", "1.10"),
        ("name: no", "node-name", "no"),
        ("# empty", "node-name", "default"),
    ] {
        assert_eq!(setting(&read(text).unwrap(), name).unwrap(), expected, "{text}");
    }
}

#[test]
fn later_documents_are_reported() {
    let line = read("name: a\n---\nname: b").unwrap();
    assert_eq!(setting(&line, "node-name").unwrap(), "a");
    assert!(line.ignored_warning().unwrap().contains("documents after the first"));
}

#[test]
fn discovery_is_refused_unless_it_is_off() {
    assert_refused("discovery-config: {token: t}", "discovery-config.token is not supported");
    assert_refused("Discovery-Config: {Client: {endpoints: [e]}}", "endpoints is not supported");
    assert_refused("discovery-config: {token: t}\ndiscovery-token: ''", "is not supported");
    assert_refused("Discovery-SRV: a.example", "is not supported");
    read("discovery-config: {token: '', client: {endpoints: [], dial-timeout: 2, auth: {}}}")
        .unwrap();
}

#[test]
fn data_in_the_former_directory_stops_the_start() {
    for text in ["name: old\nData-Dir: new.etcd", "name: old\n<<: {name: new}"] {
        assert_refused(text, "directory new.etcd");
        assert_refused(text, "data in old.etcd");
        for dir in ["old.etcd", "new.etcd"] {
            let line = read(&format!("{text}\ndata-dir: {dir}")).unwrap();
            assert_eq!(setting(&line, "data-dir").unwrap(), dir);
        }
    }
    read("name: old\nData-Dir: ./old.etcd/").unwrap();
    read("data-dir: old.etcd\ndata-dir: new").unwrap();
}

#[test]
fn only_the_lowercase_key_forces_a_new_cluster() {
    let is_forced = ["force-new-cluster: true", "Force-New-Cluster: true"].map(|text| {
        read(text).unwrap().words.iter().any(|word| word.to_string_lossy().contains("force"))
    });
    assert_eq!(is_forced, [true, false]);
}

#[test]
fn only_the_lowercase_key_moves_the_log() {
    assert_eq!(setting(&read("wal-dir: w").unwrap(), "raft-dir").unwrap(), "w");
    assert_eq!(setting(&read("Wal-Dir: w").unwrap(), "raft-dir"), None);
}

#[test]
fn damaged_file_is_never_read_in_part() {
    for text in ["name: a\n\0\0\0\0data-dir: d", " name: a\ndata-dir: d", "{}\n}", "a: b\nc: 'd"] {
        assert_refused(text, "line 2: the file is damaged");
    }
    assert_refused("name: a\n---\n[", "damaged");
    assert_refused("peer-transport-security: &a {<<: *a}", "no earlier value");
}

#[test]
fn limits_count_aliases_as_copies() {
    let nested = |depth, inner| format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth));
    read(&format!("a: {}", nested(99, "x"))).unwrap();
    assert_refused(&format!("a: {}", nested(100, "x")), "100 levels");
    assert_refused(&format!("%TAG ! {}\n---\nx: !a b", "p".repeat(20_000)), "%TAG");
    assert_refused(&"- ".repeat(20_000), "100 levels");
    assert_refused(&format!("a: &a {}\nb: {}", nested(60, "x"), nested(60, "*a")), "100 levels");

    assert_refused(&format!("a: &a []\n{}", "a: &a [*a, *a]\n".repeat(60)), "aliases");
    assert_refused(&format!("a: &a {}\nb: [{}]", "x".repeat(9_999), "*a,".repeat(999)), "aliases");
}

#[test]
fn refusals_shorten_and_escape_values() {
    let value = r"\e[2J\n\u202e é".repeat(1_000);
    for key in ["log-level", "listen-client-urls", "force-new-cluster", "heartbeat-interval"] {
        assert_refused(&format!("{key}: \"{value}\""), key);
    }
    assert_refused(&format!("name: *{}", "a".repeat(9_999)), "anchor");
}
