use super::*;
use crate::config::tests::read;
use crate::config::{Config, Formation};
use beachdb_base::NodeId;
use beachdb_base::access::RosterChange;
use beachdb_base::address::Address;
use beachdb_env::sim;

/// The command of a second control-plane node of kubeadm.
const KUBEADM: &str = "etcd --advertise-client-urls=https://192.0.2.2:2379 --cert-file=/s.crt \
    --client-cert-auth=true --data-dir=/var/lib/etcd --experimental-initial-corrupt-check=true \
    --experimental-watch-progress-notify-interval=5s \
    --initial-advertise-peer-urls=https://192.0.2.2:2380 \
    --initial-cluster=a=https://192.0.2.1:2380,b=https://192.0.2.2:2380 --key-file=/s.key \
    --listen-client-urls=https://127.0.0.1:2379,https://192.0.2.2:2379 \
    --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://192.0.2.2:2380 --name=b \
    --peer-cert-file=/p.crt --peer-client-cert-auth=true --peer-key-file=/p.key \
    --peer-trusted-ca-file=/ca.crt --snapshot-count=10000 --trusted-ca-file=/ca.crt";

/// Takes a command of a shell, which may begin with variables.
pub(super) fn invoke(command: &str, disk: &dyn Disk) -> Invocation {
    let words = command.split_whitespace();
    let variables = words.clone().map_while(|word| word.split_once('='));
    let variables: Vec<(OsString, OsString)> =
        variables.map(|(name, value)| (name.into(), value.into())).collect();
    translate(words.skip(variables.len()).map(OsString::from), variables, disk)
}

fn line_on(command: &str, disk: &dyn Disk) -> CommandLine {
    match invoke(command, disk) {
        Invocation::Run(line) => line,
        other => panic!("{command}: {other:?}"),
    }
}

fn line(command: &str) -> CommandLine {
    line_on(command, &sim::env(1).1.disk)
}

fn load(line: &CommandLine) -> Config {
    read(&line.words).unwrap().1.load(&sim::env(1).1.disk).unwrap()
}

/// The value of a setting in a translated command.
pub(super) fn setting(line: &CommandLine, name: &str) -> Option<String> {
    let prefix = format!("--{name}=");
    line.words.iter().find_map(|word| Some(word.to_str()?.strip_prefix(&prefix)?.to_owned()))
}

fn problems(command: &str) -> Vec<String> {
    match invoke(command, &sim::env(1).1.disk) {
        Invocation::Refuse(problems) => problems,
        other => panic!("{command}: {other:?}"),
    }
}

fn node_at(address: &str) -> NodeId {
    RosterChange::node_at(&Address::parse(address).unwrap())
}

#[test]
fn defaults_are_those_of_etcd() {
    for command in ["etcd", "/usr/local/bin/etcd", "beachd etcd", "beachd check-config --"] {
        let line = line(command);
        let config = load(&line);
        assert_eq!(config.data_dir(), Path::new("default.etcd"));
        assert_eq!(
            (config.addresses.first_for_clients().port(), config.addresses.peer[0].port()),
            (2379, 2380)
        );
        assert!(
            config.addresses.first_for_clients().ip().is_loopback()
                && config.addresses.peer[0].ip().is_loopback()
        );
        assert_eq!(
            (config.addresses.http.first().copied(), &config.formation),
            (None, &Formation::Alone)
        );
        assert_eq!(config.settings.find(&settings::NODE_NAME).as_deref(), Some("default"));
        assert_eq!(line.ignored_warning(), None);
    }
}

#[test]
fn command_of_kubeadm() {
    let line = line(KUBEADM);
    let config = load(&line);
    let node = config.get(&settings::NODE_ID);
    assert_eq!(config.addresses.listen.len(), 2);
    assert_eq!(config.advertise.as_deref(), Some("192.0.2.2:2379"));
    assert_eq!(config.addresses.http.first().map(|at| at.port()), Some(2381));
    assert_eq!(config.tls.client.unwrap().client_ca.unwrap(), Path::new("/ca.crt"));
    assert_eq!(config.tls.peer.unwrap().name, "*");
    let [a, b] = ["192.0.2.1:2380", "192.0.2.2:2380"].map(node_at);
    assert_eq!(node, b.0);
    let list = [(a, "192.0.2.1:2380".into()), (b, "192.0.2.2:2380".into())];
    assert_eq!(config.formation, Formation::Together(list.into()));
    let ignored = [
        "--experimental-initial-corrupt-check",
        "--experimental-watch-progress-notify-interval",
        "--snapshot-count",
    ];
    assert_eq!(line.ignored, ignored);
}

#[test]
fn syntax_of_go_and_variables() {
    for (command, name, expected) in [
        ("etcd -name a", "data-dir", Some("a.etcd")),
        ("etcd -name=a --name b --", "node-name", Some("b")),
        ("ETCD_NAME=a etcd", "node-name", Some("a")),
        ("ETCD_NAME=a etcd --name=b", "node-name", Some("b")),
        ("ETCD_NAME= etcd", "node-name", Some("default")),
        ("ETCD_AUTO_TLS=true etcd --auto-tls=0 --wal-dir= --name a", "node-name", Some("a")),
        (
            "etcd --pre-vote --quota-backend-bytes -1 --experimental-x y -name a",
            "node-name",
            Some("a"),
        ),
        ("etcd --listen-client-urls http://:1", "listen", Some("0.0.0.0:1")),
        ("etcd --listen-client-urls http://0.0.0.0:1", "advertise", Some("localhost:1")),
        ("etcd --listen-client-http-urls http://[::1]:1", "listen", Some("localhost:2379,[::1]:1")),
        ("etcd --heartbeat-interval 250", "heartbeat", Some("250ms")),
        ("etcd --election-timeout 2500", "election-timeout", Some("2500ms")),
        ("etcd --log-level fatal", "log", Some("error")),
        ("etcd --auto-compaction-retention 2", "history", Some("7200000ms")),
        ("etcd --auto-compaction-retention 1.5h30m", "history", Some("7200000ms")),
        ("etcd --auto-compaction-retention 0", "history", None),
        ("etcd --auto-compaction-retention 9 --auto-compaction-mode revision", "history", None),
    ] {
        let line = line(command);
        assert_eq!(setting(&line, name).as_deref(), expected, "{command}");
        load(&line);
    }
}

#[test]
fn keepalive_flags_never_turn_the_probes_off() {
    for (given, expected) in
        [("5s", Some("5000ms")), ("2h", Some("30000ms")), ("0", None), ("x", None)]
    {
        let line =
            line(&format!("etcd --grpc-keepalive-interval={given} --grpc-keepalive-timeout=1s"));
        assert_eq!(setting(&line, "keepalive-interval").as_deref(), expected);
        assert_eq!(line.ignored_warning().is_some(), expected.is_none(), "{given}");
        assert_eq!(load(&line).get(&settings::KEEPALIVE_TIMEOUT).as_secs(), 3);
    }
}

#[test]
fn unused_settings_are_named() {
    let line = line("ETCD_X=1 ETCD_MAX_WALS=1 HOME=/ etcd --cert-file c --client-cert-auth");
    assert_eq!(line.ignored, ["--cert-file", "--client-cert-auth", "ETCD_MAX_WALS", "ETCD_X"]);
    assert_eq!(load(&line).tls.client, None);
}

#[test]
fn unknown_flag_with_a_known_prefix_gets_its_own_warning() {
    let line = line("ETCD_DISCOVERY_PORT=1 etcd --experimental-new --experimental-memory-mlock");
    let names: Vec<_> = line.warnings.iter().filter_map(|text| text.split(' ').next()).collect();
    assert_eq!(names, ["ETCD_DISCOVERY_PORT", "--experimental-new"]);
    assert_eq!(line.ignored.len(), 3);
}

#[test]
fn problems_name_their_flag() {
    let tls = "etcd --listen-client-urls https://a:1 --cert-file c";
    for (command, expected) in [
        ("ETCD_PROXY=on etcd", "ETCD_PROXY is not supported"),
        ("etcd --config-file nowhere", "--config-file=nowhere: cannot read"),
        (
            "etcd --listen-peer-urls https://a:1 --peer-auto-tls --peer-trusted-ca-file ca",
            "cannot verify",
        ),
        ("etcd --discovery-token x", "--discovery-token is not supported"),
        ("etcd --auto-tls=no", "--auto-tls=no: expected true or false"),
        ("etcd --client-cert-auth false", "`false` is not a flag"),
        ("etcd grpc-proxy", "`grpc-proxy` is not a flag"),
        ("etcd --name", "--name needs a value"),
        ("etcd --data-dirs x", "--data-dirs is not a flag of etcd; did you mean --data-dir?"),
        ("etcd --listen-peer-urls unix://a:1", "--listen-peer-urls=unix://a:1: Unix sockets"),
        ("etcd --listen-client-urls a:1", "expected http://HOST:PORT"),
        ("etcd --listen-metrics-urls https://a:1 --key-file k", "--cert-file: this flag"),
        ("etcd --advertise-client-urls https://a:1", "the port listens with http;"),
        (tls, "--key-file: this flag is required"),
        (&format!("{tls} --key-file k --client-cert-auth"), "in --trusted-ca-file"),
        (&KUBEADM.replace("--peer-trusted-ca-file=/ca.crt", ""), "--peer-trusted-ca-file: this"),
        ("etcd --initial-cluster-state old", "expected new or existing"),
        ("etcd --heartbeat-interval 1s", "expected milliseconds"),
        ("etcd --auto-compaction-retention 1d", "expected hours"),
    ] {
        let problems = problems(command);
        assert!(problems.len() == 1 && problems[0].contains(expected), "{command}: {problems:?}");
    }
    assert_eq!(problems("etcd --proxy on --discovery d --log-level x").len(), 3);
}

#[test]
fn setting_before_the_separator_is_not_translated() {
    let restore = line(&KUBEADM.replacen("etcd", "beachd restore --from f --data-dir=new --", 1));
    assert_eq!(restore.words[..5], ["beachd", "restore", "--from", "f", "--data-dir=new"]);
    read(&restore.words).expect("the data directory is given once");
}

#[test]
fn table_names_settings_that_exist() {
    let help = table::help();
    for name in table::names() {
        assert!(help.contains(name), "{name}");
        assert_eq!(table::names().filter(|other| *other == name).count(), 1, "{name}");
        let Some(Rule::Translated { ours, .. }) = table::find(name) else { continue };
        for flag in ours.split(' ').filter_map(|word| word.strip_prefix("--")) {
            assert!(flag == "config" || settings::ALL.iter().any(|it| it.name == flag), "{flag}");
        }
    }
}

#[test]
fn plain_beachd_names_its_own_settings() {
    let plain = line("ETCD_NAME=a ETCD_SERVICE_HOST=h ETCDCTL_API=3 beachd --join");
    assert_eq!(plain.words, ["beachd", "--join"]);
    assert!(plain.warnings.len() == 1 && plain.warnings[0].ends_with("ignored: ETCD_NAME"));
    let error = read(["beachd", "--cert-file=c"]).unwrap_err().to_string();
    assert!(error.contains("use --tls-cert,"), "{error}");
}

#[test]
fn config_file_replaces_flags_and_variables() {
    let disk = sim::env(1).1.disk;
    let text = "\u{feff}name: m1\nwal-dir:\nproxy: off\nheartbeat-interval: 250\nsocket-options: {a: b}
listen-client-urls: https://127.0.0.1:1\nlisten-peer-urls: https://127.0.0.1:2\nlog-outputs: [default, f]
client-transport-security: &tls {cert-file: c, key-file: k, trusted-ca-file: ca, client-cert-auth: no}
peer-transport-security:\r\n  <<: *tls\r\n  client-cert-auth: yes\r\n  allowed-cn: [a, b]\r\n";
    disk.write_file("/etcd.yml", text.as_bytes());
    let line = line_on("ETCD_DATA_DIR=d etcd --name x --config-file /etcd.yml", &disk);

    assert_eq!(line.ignored, ["--name", "ETCD_DATA_DIR", "socket-options"]);
    for (name, value) in [
        ("data-dir", "m1.etcd"),
        ("heartbeat", "250ms"),
        ("log-outputs", "stderr,f"),
        ("tls-client-logins", "false"),
        ("peer-tls-ca", "ca"),
    ] {
        assert_eq!(setting(&line, name).as_deref(), Some(value));
    }
    assert_eq!(load(&line).tls.peer_policy.names.common, ["a", "b"]);
}

#[test]
fn auto_tls_never_weakens_a_ca() {
    let config = load(&line(&format!("{KUBEADM} --peer-auto-tls --auto-tls")));
    assert!(!config.tls.peer_policy.trusts_all_nodes && config.tls.self_signed.is_empty());
}

#[test]
fn differences_and_overridden_variables_are_named() {
    let line =
        line("BEACHD_HTTP=h:1 BEACHD_INSECURE=true etcd --enable-v2 --auth-token jwt,ttl=1m");
    let names: Vec<_> = line.warnings.iter().filter_map(|text| text.split(' ').next()).collect();
    assert_eq!(names, ["--auth-token", "--enable-v2", "BEACHD_HTTP"]);
}

#[test]
fn restore_takes_the_arguments_of_etcdutl() {
    let line = line(
        "beachd restore --skip-hash-check s.db --name a --initial-cluster a=https://127.0.0.1:1 \
         --initial-advertise-peer-urls=https://127.0.0.1:1 --bump-revision 5 --mark-compacted",
    );
    let own = "beachd restore --skip-hash-check --from s.db --bump-revision 5 --no-start";
    assert!(line.words[..8].iter().eq(own.split(' ')), "{line:?}");
    assert_eq!(setting(&line, "data-dir").as_deref(), Some("a.etcd"));

    let disk = sim::env(1).1.disk;
    disk.write_file("s.db", b"");
    let config = read(&line.words).unwrap().1.load(&disk).unwrap();
    assert_eq!(config.advertise_peer.as_deref(), Some("127.0.0.1:1"));
}

#[test]
fn messages_name_the_flags_of_their_command() {
    let message =
        "run beachd recover --node-id 1, or use --join and --tls-cert (--cache) in a--log";
    let expected = "run beachd recover --node-id 1, or use --initial-cluster-state existing and \
                    --cert-file (BEACHD_CACHE) in a--log";
    assert_eq!(line("etcd").reword(&message), expected);
    assert_eq!(line("beachd").reword(&message), message);
}
