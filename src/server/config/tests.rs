//! Tests the precedence of settings, their checks, and their error messages.

use super::settings::*;
use super::*;
use crate::commands::cli::{Cli, Command, help};
use beachdb_base::limits;
use beachdb_env::sim;
use clap::CommandFactory;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::Duration;

/// As [`Given::read`], but the settings in the user's environment are no part of a test.
pub fn read(
    words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<(Cli, Given), clap::Error> {
    Given::read_by(without_environment(Cli::command()), words)
}

fn without_environment(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|argument| argument.env(None::<&str>));
    command.mut_subcommands(without_environment)
}

fn given(args: &[&str], file: &str) -> (Given, sim::SimHandles) {
    let (_, handles) = sim::env(1);
    handles.disk.write_file(Path::new("/beachd.toml"), file.as_bytes());
    let args = ["beachd", "--config", "/beachd.toml"].iter().chain(args);
    (read(args).expect("the arguments parse").1, handles)
}

fn load(args: &[&str], file: &str) -> Result<Config, Problems> {
    let (given, handles) = given(args, file);
    given.load(&handles.disk)
}

#[test]
fn no_setting_at_all_works() {
    let config =
        Config::new(&Values::default(), Purpose::Run, addresses::resolve, Resources::default())
            .unwrap();
    assert_eq!(config.addresses.first_for_clients(), "127.0.0.1:7400".parse().unwrap());
    assert_eq!(config.addresses.http.first().copied(), Some("127.0.0.1:7402".parse().unwrap()));
    assert_eq!(config.get(&DATA_DIR), Path::new("./beachd-data"));
    assert_eq!(config.get(&NODE_ID), 1);
}

#[test]
fn every_value_can_be_shown() {
    let paths = [
        "data-dir",
        "tls-cert",
        "tls-key",
        "tls-client-ca",
        "tls-client-crl",
        "peer-tls-cert",
        "peer-tls-key",
        "peer-tls-ca",
    ];
    let name = OsString::from_vec(b"data-\xff".to_vec());
    let args = ["beachd", "--node-id", "18446744073709551615"].map(OsString::from);
    let given = paths.iter().flat_map(|path| [format!("--{path}").into(), name.clone()]);
    let given = read(args.into_iter().chain(given)).unwrap().1;
    let values = given.load(&sim::env(1).1.disk).unwrap().shown();
    let of = |name: &str| values.iter().find(|s| s.name == name).unwrap().value.clone().unwrap();
    assert_eq!(of("node-id").as_str(), Some("18446744073709551615"));
    for path in paths {
        assert_eq!(of(path).as_str(), Some("data-\u{fffd}"), "{path}");
    }
    assert_eq!(of("cluster-id").as_str(), Some("beachdb"));
}

#[test]
fn a_config_file_whose_name_is_not_utf8_can_be_shown() {
    let (_, handles) = sim::env(1);
    let name = OsString::from_vec(b"/beachd-\xff.toml".to_vec());
    handles.disk.write_file(&name, b"node-id = 7\n");
    let given = read(["beachd".into(), "--config".into(), name]).unwrap().1;
    let mut printed = Vec::new();
    print_config(&given, true, &handles.disk, &mut printed).unwrap();
    let printed: serde_json::Value = serde_json::from_slice(&printed).unwrap();
    let settings = printed["settings"].as_array().unwrap();
    let node_id = settings.iter().find(|setting| setting["name"] == "node-id").unwrap();
    assert_eq!(node_id["file"], "/beachd-\u{fffd}.toml", "{node_id}");
    assert_eq!(node_id["line"], 1, "{node_id}");
    let mut checked = Vec::new();
    check_config(&given, false, &handles.disk, &mut checked).unwrap();
    let checked = String::from_utf8(checked).unwrap();
    assert!(checked.starts_with("/beachd-\u{fffd}.toml: valid; settings given: 1\nsizes: "));
}

/// A pipe is refused as a config file, because it can be read only once.
#[test]
fn a_pipe_is_no_config_file() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    std::io::Write::write_all(&mut writer, b"node-id = 7\n").unwrap();
    let file = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
    let given = read(["beachd", "--config", file.as_str()]).unwrap().1;
    let e = given.load(&beachdb_env::os::OsDisk::new()).unwrap_err().to_string();
    assert!(e.ends_with("a pipe can be read only once: give a file"), "{e}");
}

#[test]
fn a_reload_resolves_no_name() {
    let (given, handles) = given(&["--listen", "nobody.invalid:7400"], "log = \"debug\"\n");
    assert!(given.load(&handles.disk).is_err(), "the start does");
    assert_eq!(given.load_again(&handles.disk).unwrap().log(), "debug");
}

#[test]
fn the_flag_wins_over_the_file() {
    let file = "node-id = 7\nmemtable-size = \"8MiB\"\nidle-timeout = \"5m\"\nhttp = \"off\"\n";
    let config = load(&["--node-id", "3"], file).unwrap();
    assert_eq!((config.get(&NODE_ID), config.get(&MEMTABLE_SIZE)), (3, 8 << 20));
    assert_eq!(
        (config.get(&IDLE_TIMEOUT), config.addresses.http.first().copied()),
        (Duration::from_mins(5), None)
    );
}

#[test]
fn cache_grows_with_the_memory_of_the_machine() {
    let (given, handles) = given(&[], "");
    for (kib, mib) in [(64 << 20, 1_024), (4_000_001, 244), (512 << 10, 64), (128 << 10, 16)] {
        handles.disk.write_file("/proc/meminfo", format!("MemTotal: {kib} kB\n").as_bytes());
        assert_eq!(given.load(&handles.disk).unwrap().get(&CACHE), mib << 20, "{kib} KiB");
    }
}

#[test]
fn requests_may_take_half_of_the_memory_there_is_unless_it_is_said() {
    let (given, handles) = given(&[], "");
    let memory = || given.load(&handles.disk).unwrap().get(&REQUEST_MEMORY);
    assert_eq!(memory(), limits::MAX_REQUEST_MEMORY_BYTES, "nobody says how much there is");
    for (kib, mib) in [(64 << 20, 2_048), (1_000_001, 488), (128 << 10, 40)] {
        let machine = format!("MemTotal: {kib} kB\n");
        handles.disk.write_file("/proc/meminfo", machine.as_bytes());
        assert_eq!(memory(), mib << 20, "{machine}");
    }
    assert_eq!(load(&["--request-memory", "1GiB"], "").unwrap().get(&REQUEST_MEMORY), 1 << 30);
    assert_eq!(load(&["--memory", "512MiB"], "").unwrap().get(&REQUEST_MEMORY), 232 << 20);
}

#[test]
fn a_rate_is_a_size_a_second_or_off() {
    assert_eq!(load(&[], "").unwrap().get(&SNAPSHOT_RATE), 0);
    let file = "snapshot-rate = \"50MiB\"";
    assert_eq!(load(&[], file).unwrap().get(&SNAPSHOT_RATE), 50 << 20);
    assert_eq!(load(&["--snapshot-rate", "off"], file).unwrap().get(&SNAPSHOT_RATE), 0);
    assert_eq!(load(&[], "snapshot-rate = 100000").unwrap().get(&SNAPSHOT_RATE), 100_000);
    let e = load(&["--snapshot-rate", "1KiB"], file).unwrap_err().to_string();
    assert!(e.contains("--snapshot-rate 1024") && e.contains("64KiB"), "{e}");
    assert!(load(&[], "snapshot-rate = \"fast\"").is_err());
}

#[test]
fn reads_go_by_lease_only_if_that_is_asked_for() {
    assert!(!load(&[], "").unwrap().get(&LEASE_READS));
    assert!(load(&[], "lease-reads = true").unwrap().get(&LEASE_READS));
    assert!(load(&["--lease-reads"], "lease-reads = false").unwrap().get(&LEASE_READS));
}

#[test]
fn an_unknown_key_is_an_error_that_names_file_line_and_key() {
    let e = load(&[], "node-id = 1\n\nmemtable-sise = \"8MiB\"\n").unwrap_err().to_string();
    assert!(e.contains("/beachd.toml") && e.contains("line 3"), "{e}");
    assert!(e.contains("unknown setting `memtable-sise`; did you mean `memtable-size`?"), "{e}");
}

#[test]
fn a_value_of_a_wrong_form_is_an_error_that_names_the_line() {
    for (line, why) in [
        ("memtable-size = \"8mb\"", "unit `mb`"),
        ("idle-timeout = 5", "expected a string"),
        ("node-id = \"one\"", "u64"),
        ("node-id = ", "line 2"),
    ] {
        let e = load(&[], &format!("\n{line}\n")).unwrap_err().to_string();
        assert!(e.contains("line 2") && e.contains(why), "{line}: {e}");
    }
}

#[test]
fn a_value_out_of_range_names_the_setting() {
    for args in [
        ["--node-id", "0"],
        ["--max-connections", "0"],
        ["--idle-timeout", "1ms"],
        ["--segment-size", "1MiB"],
        ["--memtable-size", "1KiB"],
        ["--cache", "2000GiB"],
        ["--request-memory", "31MiB"],
        ["--memory", "128"],
        ["--listen", "nonsense"],
        ["--peer-listen", "nonsense"],
        ["--cluster-id", "two words"],
    ] {
        let e = load(&args, "").unwrap_err().to_string();
        assert!(e.starts_with(args[0]), "{args:?}: {e}");
    }
}

/// `--segment-size` has the same upper limit as the log.
#[test]
fn the_largest_segment_is_the_largest_that_the_log_takes() {
    let config = load(&["--segment-size", "1GiB"], "").unwrap();
    assert_eq!(config.get(&SEGMENT_SIZE), limits::MAX_SEGMENT_BYTES);
    let e = load(&["--segment-size", "1025MiB"], "").unwrap_err().to_string();
    assert!(e.starts_with("--segment-size") && e.contains("2MiB to 1GiB"), "{e}");
}

#[test]
fn every_problem_is_told_at_once_with_where_it_is() {
    let file = "\
memtable-sise = \"8MiB\"
node-id = 0
idle-timeout = 5
heartbeat = \"50ms\"
[tuning]
cache = \"1MiB\"
";
    let problems = load(&["--max-connections", "0", "--log", "loud"], file).unwrap_err();
    let told: Vec<String> = problems.0.iter().map(ToString::to_string).collect();
    let expected = [
        "/beachd.toml, line 1: unknown setting `memtable-sise`",
        "/beachd.toml, line 3: idle-timeout: ",
        "/beachd.toml, line 5: unknown setting `tuning`",
        "/beachd.toml, line 2: node-id = 0: out of range",
        "--log loud: `loud` is not a log level",
        "--max-connections 0: out of range",
    ];
    assert_eq!(told.len(), expected.len(), "{told:#?}");
    for (told, expected) in told.iter().zip(expected) {
        assert!(told.starts_with(expected), "{told}");
    }
}

#[test]
fn what_print_config_prints_is_a_config_file_with_the_same_settings() {
    let file = "memtable-size = \"8MiB\"\nhttp = \"off\"\ndata-dir = \"/a \\\"b\\\"\"\n";
    let (first, handles) = given(&["--node-id", "3", "--snapshot-rate", "1MiB"], file);
    let mut printed = Vec::new();
    print_config(&first, false, &handles.disk, &mut printed).unwrap();
    let printed = String::from_utf8(printed).unwrap();
    for line in [
        "node-id = 3                          # --node-id",
        "memtable-size = \"8MiB\"               # /beachd.toml:1",
        "idle-timeout = \"10m\"                 # default",
        "# advertise =                        # not set",
    ] {
        assert!(printed.lines().any(|l| l == line), "{line}\n{printed}");
    }
    let (again, other) = given(&[], &printed);
    let values = |given: Given, disk: &sim::SimDisk| -> Vec<_> {
        let values = given.load(disk).unwrap().shown().into_iter();
        values.map(|setting| (setting.name, setting.value)).collect()
    };
    assert_eq!(values(first, &handles.disk), values(again, &other.disk));
}

#[test]
fn status_shows_every_setting_but_where_the_private_keys_are() {
    let args = ["--tls-cert", "cert.pem", "--tls-key", "key.pem"];
    let (given, handles) = given(&args, "cache = \"8MiB\"\n");
    let shown = given.load(&handles.disk).unwrap().status();
    for (name, value) in [("cache", "8MiB"), ("tls-cert", "cert.pem"), ("idle-timeout", "10m")] {
        assert_eq!(shown[name], value, "{shown}");
    }
    assert!(!shown.to_string().contains("key.pem"), "{shown}");
}

#[test]
fn table_names_variables_and_defaults_agree() {
    for setting in ALL {
        let variable = format!("BEACHD_{}", setting.name.to_uppercase().replace('-', "_"));
        assert_eq!(setting.variable, variable);
    }
    // Embedded databases have the same defaults.
    let config = load(&[], "").unwrap();
    assert_eq!(config.get(&MAX_CONNECTIONS), limits::DEFAULT_MAX_CONNECTIONS);
    assert_eq!(config.get(&MEMTABLE_SIZE), limits::DEFAULT_MEMTABLE_BYTES as u64);
    assert_eq!(config.get(&CACHE), limits::DEFAULT_CACHE_BYTES);
    assert_eq!(config.get(&SEGMENT_SIZE), limits::DEFAULT_SEGMENT_BYTES);
    // During a shutdown, a request that waits for a quorum gets its reply before its connection is
    // closed.
    let deadline = Duration::from_millis(limits::DEFAULT_DEADLINE_MS);
    assert!(config.get(&DRAIN_TIMEOUT) > deadline);
}

#[test]
fn help_lists_the_settings_that_a_reload_changes() {
    let (_, list) = help::EXAMPLES.split_once("change without a restart: ").unwrap();
    let (list, _) = list.split_once(". ").unwrap();
    let mut listed: Vec<_> = list.split([',', ' ', '\n']).filter(|name| !name.is_empty()).collect();
    let live = ALL.iter().filter(|setting| setting.is_live);
    let mut live: Vec<_> = live.map(|setting| setting.name).collect();
    listed.sort_unstable();
    live.sort_unstable();
    assert_eq!(listed, live);
}

#[test]
fn manual_has_real_settings_and_defaults() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (_, table) = page.split_once("| Setting | Default | Meaning |\n|---|---|---|\n").unwrap();
    for row in table.lines().take_while(|row| row.starts_with('|')) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let name = cells[1].split('`').nth(1).unwrap();
        let setting = ALL.iter().find(|setting| setting.name == name).expect(row);
        assert_eq!(cells[1].ends_with('↻'), setting.is_live, "{row}");
        match setting.default {
            DefaultValue::Fixed(value) => assert_eq!(cells[2], format!("`{value}`"), "{row}"),
            DefaultValue::Unset => assert_eq!(cells[2], "none", "{row}"),
            DefaultValue::Computed(_) => assert_ne!(cells[2], "none", "{row}"),
        }
    }
}

#[test]
fn restore_takes_the_settings_of_the_daemon_and_needs_a_name_for_the_cluster() {
    let words = ["beachd", "restore", "--from", "/copy", "--listen", "127.0.0.1:1"];
    let disk = sim::env(1).1.disk;
    let error = || read(words).unwrap().1.load(&disk).unwrap_err().to_string();
    assert!(error().contains("/copy does not exist"), "{}", error());
    disk.write_file(Path::new("/copy/IDENTITY"), b"");
    assert!(error().contains("needs --cluster-id NAME"), "{}", error());
    let (cli, given) = read(words.iter().chain(&["--cluster-id", "lake"])).unwrap();
    let Some(Command::Restore(args)) = cli.command else { panic!("{cli:?}") };
    assert_eq!((args.from.as_path(), args.no_start), (Path::new("/copy"), false));
    let config = given.load(&sim::env(1).1.disk).unwrap();
    assert_eq!(
        (config.get(&CLUSTER_ID).as_str(), config.addresses.first_for_clients().port()),
        ("lake", 1)
    );
}

/// Every command that opens a data directory finds it in `BEACHD_DATA_DIR`, as the daemon does.
#[test]
fn every_command_finds_the_data_where_the_daemon_does() {
    // `health` asks a running node, `demo` and `export` have temporary directories, and `etcd` has
    // other flags.
    let others = ["health", "demo", "export", "etcd"];
    let has_data = |command: &&clap::Command| !others.contains(&command.get_name());
    for command in Cli::command().get_subcommands().filter(has_data) {
        let argument = command.get_arguments().find(|a| a.get_long() == Some("data-dir"));
        let variable = argument.and_then(clap::Arg::get_env).and_then(OsStr::to_str);
        assert_eq!(variable, Some("BEACHD_DATA_DIR"), "{}", command.get_name());
    }
}

#[test]
fn the_example_of_a_restore_runs_beside_a_node_with_the_default_ports() {
    let mut command = Cli::command().find_subcommand("restore").unwrap().clone().term_width(0);
    let help = command.render_long_help().to_string();
    let help = help.replace("\\\n", "");
    let example = help.lines().find(|line| line.starts_with("  beachd restore --from /")).unwrap();
    let (_, given) = read(example.split_whitespace()).unwrap();
    let beside = given.load(&sim::env(1).1.disk).unwrap();
    let node = load(&[], "").unwrap();
    let (beside, node) = (beside.addresses, node.addresses);
    for (its, taken) in
        [(beside.listen, node.listen), (beside.peer, node.peer), (beside.http, node.http)]
    {
        assert_ne!(its.first(), taken.first(), "{example}");
    }
}

#[test]
fn only_the_first_node_restores() {
    let load = |more: &[&str], file: &str| {
        let (_, handles) = sim::env(1);
        handles.disk.write_file(Path::new("/beachd.toml"), file.as_bytes());
        let words = ["beachd", "restore", "--from", "/copy", "--cluster-id", "lake"];
        let words = words.iter().chain(&["--config", "/beachd.toml"]).chain(more);
        read(words).unwrap().1.load(&handles.disk)
    };
    let why = "a restore creates a single-node cluster; remove this setting and add members later with `beachctl member add`";
    let first = load(&["--initial-cluster", "1=a:1,2=b:1"], "").unwrap();
    assert!(matches!(first.formation, Formation::Together(_)));
    let second = load(&["--initial-cluster", "2=b:1,1=a:1"], "").unwrap_err().to_string();
    assert!(second.contains("only the first node of this list restores"), "{second}");
    for (more, file, place) in [
        (&["--join", "--no-start"][..], "", "--join true: "),
        // The advertised address is not required either.
        (&["--insecure", "--listen", "0.0.0.0:1"], "join = true", "/beachd.toml, line 1: join = "),
    ] {
        let e = load(more, file).unwrap_err().to_string();
        assert!(e.starts_with(place) && e.ends_with(why) && e.lines().count() == 1, "{e}");
    }
    let alone = load(&["--initial-cluster", "1=a:1"], "join = false").unwrap();
    assert_eq!(alone.advertise_peer.as_deref(), Some("a:1"));
}

#[test]
fn a_cluster_is_a_list_with_this_node_in_it() {
    let config = load(&["--initial-cluster", "1=127.0.0.1:7401"], "").unwrap();
    assert_eq!(config.formation, Formation::Alone);
    assert_eq!(config.advertise_peer.as_deref(), Some("127.0.0.1:7401"));
    let list = "1=a:1, 2=b.example:2,3=[::1]:3";
    let config = load(&["--node-id", "2", "--initial-cluster", list], "").unwrap();
    let Formation::Together(members) = config.formation else { panic!("{config:?}") };
    assert_eq!(members[&NodeId(2)], "b.example:2");
    assert_eq!(config.advertise_peer.as_deref(), Some("b.example:2"));
    assert_eq!(load(&["--join"], "").unwrap().formation, Formation::Join);
    for (list, why) in [
        ("2=127.0.0.1:7401", "--node-id 1, is not in the list"),
        ("2@host", "ID=HOST:PEERPORT"),
        ("1=host", "HOST:PORT"),
        ("1=host:0", "port 0"),
        ("1=host:70000", "HOST:PORT"),
        ("1=:7401", "HOST:PORT"),
        ("0=a:1,1=b:1", "`0` is not a node number"),
        ("1=a:1,1=b:1", "node 1 is in the list twice"),
        ("1=a:1,2=a:1", "two nodes"),
        ("", "ID=HOST:PEERPORT"),
    ] {
        let e = load(&["--initial-cluster", list], "").unwrap_err().to_string();
        assert!(e.starts_with("--initial-cluster") && e.contains(why), "{list}: {e}");
    }
    let e = load(&["--join", "--initial-cluster", "1=a:1,2=b:1"], "").unwrap_err();
    assert!(e.to_string().contains("--join"), "{e}");
}

#[test]
fn who_listens_everywhere_must_say_where_others_reach_it() {
    let list = "1=a:1,2=b:1";
    let everywhere = ["--insecure", "--listen", "0.0.0.0:7400", "--peer-listen", "[::]:7401"];
    let with = |more: &[&'static str]| load(&[&everywhere[..], more].concat(), "");
    assert!(with(&[]).is_ok(), "a cluster of one tells nobody");
    let e = with(&["--initial-cluster", list]).unwrap_err().to_string();
    assert!(e.contains("--advertise HOST:PORT"), "{e}");
    let config = with(&["--initial-cluster", list, "--advertise", "c:7400"]).unwrap();
    assert_eq!(config.advertise_peer.as_deref(), Some("a:1"), "the list says it");
    let e = with(&["--join", "--advertise", "c:7400"]).unwrap_err().to_string();
    assert!(e.contains("--advertise-peer HOST:PORT"), "{e}");
    let e = with(&["--advertise", "c"]).unwrap_err().to_string();
    assert!(e.starts_with("--advertise c"), "{e}");
}

/// Guarantee: T1
#[test]
fn a_port_that_others_reach_needs_certificates_or_the_word_insecure() {
    let client = ["--tls-cert", "c", "--tls-key", "k"];
    let mutual = [&client[..], &["--tls-client-ca", "a"]].concat();
    let peer = ["--peer-tls-cert", "c", "--peer-tls-key", "k", "--peer-tls-ca", "a"];
    let away = ["--listen", "192.0.2.1:7400"];
    let peer_away = ["--peer-listen", "[2001:db8::1]:7401"];
    let cases: [(&[&[&str]], &str); 17] = [
        (&[&["--listen", "127.0.0.9:1", "--peer-listen", "[::1]:2"]], ""),
        (&[&away], "--listen 192.0.2.1:7400: "),
        (&[&away, &client], "--tls-client-ca"),
        (&[&away, &mutual], ""),
        (&[&away, &["--insecure"]], ""),
        (&[&away, &["--auth", "on"]], "--tls-cert"),
        (&[&away, &client, &["--auth", "on"]], ""),
        (&[&away, &client, &["--auth", "off"]], "--auth on"),
        (&[&away, &peer], "--insecure"),
        (&[&peer_away], "--peer-listen [2001:db8::1]:7401: "),
        (&[&peer_away, &mutual], "--peer-tls-ca"),
        (&[&peer_away, &peer], ""),
        (&[&peer_away, &["--insecure"]], ""),
        (&[&["--tls-cert", "c"]], "--tls-cert c: this setting requires --tls-key"),
        (&[&["--tls-client-ca", "a"]], "--tls-client-ca a: this setting requires --tls-cert"),
        (
            &[&client, &["--tls-client-crl", "r"]],
            "--tls-client-crl r: this setting requires --tls-client-ca",
        ),
        (&[&peer[..4]], "--peer-tls-ca"),
    ];
    for (parts, refused) in cases {
        match load(&parts.concat(), "") {
            Ok(_) => assert_eq!(refused, "", "{parts:?}"),
            Err(e) => {
                assert!(!refused.is_empty() && e.to_string().contains(refused), "{parts:?}: {e}")
            }
        }
    }
    assert!(load(&["--listen", "192.0.2.1:7400"], "insecure = true").is_ok());
    let restore = ["beachd", "restore", "--from", "/copy", "--cluster-id", "lake"];
    for (how, refused) in [(None, true), (Some("--no-start"), false)] {
        let words = restore.iter().chain(&away).chain(&how);
        let result = read(words).unwrap().1.load(&sim::env(1).1.disk);
        assert_eq!(result.is_err(), refused, "{how:?} opens ports, or none");
    }
}

#[test]
fn a_port_has_several_addresses() {
    let config = load(&["--listen", "127.0.0.1:1, [::1]:1,127.0.0.1:1"], "").unwrap();
    let all: Vec<String> = config.addresses.listen.iter().map(ToString::to_string).collect();
    assert_eq!(all, ["127.0.0.1:1", "[::1]:1"]);
    for (flag, list, why) in [
        ("--listen", "127.0.0.1:1,", "an address is missing"),
        ("--listen", "127.0.0.1:1,192.0.2.1:1", "--listen 192.0.2.1:1: without authentication"),
        ("--peer-listen", "127.0.0.1:1,192.0.2.1:1", "without authentication"),
        ("--http", "127.0.0.1:1,127.0.0.1:7400", "--listen has the same address"),
        ("--node-name", "a b", "without spaces"),
    ] {
        let e = load(&[flag, list], "").unwrap_err().to_string();
        assert!(e.contains(why), "{e}");
    }
}

#[test]
fn an_election_takes_several_heartbeats() {
    let config = load(&["--heartbeat", "20ms", "--election-timeout", "150ms"], "").unwrap();
    assert_eq!(config.get(&ELECTION_TIMEOUT), Duration::from_millis(150));
    let config = load(&[], "heartbeat = \"500ms\"\n").unwrap();
    assert_eq!(config.get(&ELECTION_TIMEOUT), Duration::from_secs(2));
    for args in [
        &["--heartbeat", "1ms"][..],
        &["--heartbeat", "1m"],
        &["--election-timeout", "10ms", "--heartbeat", "5ms"],
        &["--election-timeout", "300ms"],
    ] {
        let e = load(args, "").unwrap_err().to_string();
        assert!(e.starts_with("--heartbeat") || e.starts_with("--election-timeout"), "{e}");
    }
}

#[test]
fn a_filter_is_levels_and_modules_with_levels() {
    for good in
        ["off", "info", "DEBUG", "warn,beachdb::raft=trace", "beachdb=debug, mio=off", "info,", ""]
    {
        assert_eq!(settings::check_log_filter(good), Ok(()), "{good}");
    }
    for bad in ["loud", "info,loud", "beachdb::raft", "beachdb=very"] {
        assert!(settings::check_log_filter(bad).is_err(), "{bad}");
    }
}
