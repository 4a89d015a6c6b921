//! Runs the load generator against a new etcd with temporary data and a free port. The tests are
//! skipped with a message if etcd is not installed (`apt-get install etcd-server`).

use beach_loadgen::driver::{Driver, DriverOptions, EndedEarly, Pace, RunSummary};
use beach_loadgen::etcd;
use beach_loadgen::schedule::{Arrivals, Until};
use beach_loadgen::stats::Recorder;
use beach_loadgen::workload::{Keys, Mix, OpKind, Workload, WorkloadOptions};
use beachdb_client::TlsArgs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use testkit::{Ability, let_time_pass, program, reserve_address, skip, wait_until};

/// An etcd process, which is killed when this is dropped.
struct Etcd {
    process: Child,
    address: SocketAddr,
    metrics: SocketAddr,
    _data: tempfile::TempDir,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.process.kill().expect("it is a child of ours");
        self.process.wait().expect("it is a child of ours");
    }
}

fn start_etcd() -> Option<Etcd> {
    start_etcd_with(None)
}

/// With a directory of certificates, clients must use TLS.
fn start_etcd_with(certificates: Option<&Path>) -> Option<Etcd> {
    start_cluster(1, certificates)?.pop()
}

fn start_cluster(size: usize, certificates: Option<&Path>) -> Option<Vec<Etcd>> {
    // etcd cannot choose free ports by itself.
    let peers: Vec<SocketAddr> = (0..size).map(|_| reserve_address()).collect();
    let list: Vec<String> = peers.iter().map(|at| format!("{}=http://{at}", at.port())).collect();
    let members = peers.iter().map(|peer| start_member(*peer, &list.join(","), certificates));
    let members: Vec<Etcd> = members.collect::<Option<_>>()?;
    for etcd in &members {
        wait_until("a healthy etcd", || {
            page(etcd.metrics, "/health").contains("\"health\":\"true\"")
        });
    }
    Some(members)
}

fn start_member(peer: SocketAddr, cluster: &str, certificates: Option<&Path>) -> Option<Etcd> {
    let data = tempfile::tempdir().unwrap();
    let [address, metrics] = [(); 2].map(|()| reserve_address());
    let mut etcd = Command::new("etcd");
    etcd.arg("--data-dir").arg(data.path()).stdout(Stdio::null()).stderr(Stdio::null());
    if let Some(dir) = certificates {
        etcd.arg("--cert-file").arg(dir.join("server.pem"));
        etcd.arg("--key-file").arg(dir.join("server.key"));
    }
    let scheme = if certificates.is_some() { "https" } else { "http" };
    for (flag, value) in [
        ("--listen-client-urls", format!("{scheme}://{address}")),
        ("--advertise-client-urls", format!("{scheme}://{address}")),
        ("--listen-metrics-urls", format!("http://{metrics}")),
        ("--listen-peer-urls", format!("http://{peer}")),
        ("--initial-advertise-peer-urls", format!("http://{peer}")),
        ("--initial-cluster", cluster.to_owned()),
        ("--name", peer.port().to_string()),
    ] {
        etcd.arg(flag).arg(value);
    }
    let process = match etcd.spawn() {
        Ok(process) => process,
        Err(e) => {
            skip(Ability::Package("etcd-server"), e);
            return None;
        }
    };
    Some(Etcd { process, address, metrics, _data: data })
}

/// The response, or the part of it that was received.
fn page(metrics: SocketAddr, path: &str) -> String {
    let mut answer = String::new();
    drop(TcpStream::connect(metrics).and_then(|mut stream| {
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut answer)
    }));
    answer
}

/// The number of puts that etcd has applied.
fn puts(metrics: SocketAddr) -> f64 {
    let page = page(metrics, "/metrics");
    let mut lines = page.lines().filter(|line| !line.starts_with('#'));
    let number = lines.find_map(|line| line.split_once("mvcc_put_total "));
    number.and_then(|(_, number)| number.parse().ok()).unwrap_or_default()
}

fn options(address: SocketAddr) -> DriverOptions {
    DriverOptions {
        endpoints: vec![address],
        clients: 8,
        pipeline: 1,
        timeout: Duration::from_secs(10),
        tls: None,
        progress: false,
        spin: false,
        stop: Arc::default(),
    }
}

fn connect(options: DriverOptions, conns: usize) -> Result<Driver<etcd::Etcd>, String> {
    Driver::connect(etcd::Etcd::discover(&options, conns, false)?, options)
}

fn drive(
    driver: &mut Driver<etcd::Etcd>,
    mut workload: Workload,
    pace: Pace,
    until: Until,
) -> (Recorder, RunSummary) {
    let mut recorder = Recorder::default();
    let summary = driver.run(&mut workload, &mut recorder, pace, until).unwrap();
    (recorder, summary)
}

fn workload(mix: Mix, preloaded: bool) -> Workload {
    let keys = 500;
    let key_size = 16;
    let value_size = 100;
    let seed = 1;
    Workload::new(WorkloadOptions { mix, keys, key_size, value_size, seed, preloaded }).unwrap()
}

fn run(driver: &mut Driver<etcd::Etcd>, mix: Mix, until: Until) -> Recorder {
    run_workload(driver, workload(mix, true), until)
}

fn run_workload(driver: &mut Driver<etcd::Etcd>, workload: Workload, until: Until) -> Recorder {
    let (recorder, _) = drive(driver, workload, Pace::Closed, until);
    assert_eq!(recorder.errors().total(), 0, "{:?}", recorder.first_error());
    recorder
}

/// Runs puts for `measure_ns`. The server is killed after some replies.
fn run_and_kill(etcd: Etcd, conns: usize, measure_ns: u64) -> (Recorder, RunSummary) {
    let mut driver = connect(options(etcd.address), conns).unwrap();
    let killer = std::thread::spawn(move || {
        wait_until("more puts than there are clients", || puts(etcd.metrics) > 8.0);
        drop(etcd);
    });
    let until = Until::Elapsed { warmup_ns: 0, measure_ns };
    let (recorder, summary) = drive(&mut driver, workload(Mix::Put, false), Pace::Closed, until);
    killer.join().unwrap();
    (recorder, summary)
}

#[test]
fn puts_arrive_and_gets_find_them() {
    let Some(etcd) = start_etcd() else { return };
    for conns in [1, 3] {
        let mut driver = connect(options(etcd.address), conns).unwrap();
        let short = Until::Elapsed { warmup_ns: 0, measure_ns: 300_000_000 };
        if conns == 1 {
            let nothing = run(&mut driver, Mix::Get, short);
            assert_eq!(nothing.not_found(), nothing.successes(), "the store is empty");
        }
        let written = run(&mut driver, Mix::Put, Until::Written { keys: 500 });
        assert_eq!(written.latencies(OpKind::Put).len(), 500);
        let read = run(&mut driver, Mix::Get, short);
        assert!(read.successes() > 0);
        assert_eq!(read.not_found(), 0, "every key is there");
        assert!(run(&mut driver, Mix::Scan, short).successes() > 0);
        let both = run(&mut driver, Mix::YcsbF, short);
        assert!(!both.latencies(OpKind::ReadModifyWrite).is_empty());
    }
}

#[test]
fn a_batch_arrives_whole_also_when_a_key_is_in_it_twice() {
    let Some(etcd) = start_etcd() else { return };
    let mut driver = connect(options(etcd.address), 1).unwrap();
    let keys = Keys { keys: 20, key_size: 16, seed: 1, preloaded: true };
    let mut run = |spec: &str| {
        let workload = Workload::of(spec.parse().unwrap(), keys).unwrap();
        run_workload(
            &mut driver,
            workload,
            Until::Elapsed { warmup_ns: 0, measure_ns: 300_000_000 },
        )
    };
    // Each batch contains all 20 keys, and 5 of them twice.
    let head = "name = test\nversion = 1\ndistribution = sequential\n";
    let written = run(&format!("{head}batch = 100\nbatch-keys = 25"));
    assert!(!written.latencies(OpKind::Batch).is_empty());
    let read = run(&format!("{head}get = 100"));
    assert!(read.successes() > 0);
    assert_eq!(read.not_found(), 0, "every key is there");
}

#[test]
fn a_server_with_tls_is_spoken_to_by_tls() {
    let dir = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/certs.sh");
    let made = Command::new("bash").arg(script).arg(dir.path()).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let Some(etcd) = start_etcd_with(Some(dir.path())) else { return };
    let trusting = |file: &str| {
        let tls = TlsArgs { tls_ca: Some(dir.path().join(file)), ..TlsArgs::default() };
        DriverOptions { tls: tls.load().unwrap(), ..options(etcd.address) }
    };
    let mut driver = connect(trusting("ca.pem"), 2).unwrap();
    run(&mut driver, Mix::Put, Until::Written { keys: 500 });
    let short = Until::Elapsed { warmup_ns: 0, measure_ns: 300_000_000 };
    assert_eq!(run(&mut driver, Mix::Get, short).not_found(), 0, "every key is there");
    // Replies with more than one record.
    assert!(run(&mut driver, Mix::Scan, short).successes() > 0);
    let refused = connect(trusting("client.pem"), 2).err().unwrap();
    assert!(refused.contains("not signed by a CA"), "{refused}");
}

#[test]
fn an_open_loop_keeps_its_rate_and_counts_a_pause_of_the_server_in_full() {
    let Some(etcd) = start_etcd() else { return };
    let mut driver = connect(options(etcd.address), 1).unwrap();
    let pid = etcd.process.id().to_string();
    let signal = move |name: &str| {
        let sent = Command::new("kill").args(["-s", name, &pid]).status().unwrap();
        assert!(sent.success());
    };
    // The pause begins before the first request, and outlasts the last one's due time.
    signal("STOP");
    let pauser = std::thread::spawn(move || {
        let_time_pass(Duration::from_millis(2_500));
        signal("CONT");
    });
    let pace = Pace::Open { rate: 200.0, arrivals: Arrivals::Constant };
    let until = Until::Elapsed { warmup_ns: 0, measure_ns: 2_000_000_000 };
    let (recorder, summary) = drive(&mut driver, workload(Mix::Get, true), pace, until);
    pauser.join().unwrap();
    assert_eq!(summary.scheduled, 400);
    assert!(summary.client_cpu > 0.0, "{summary:?}");
    assert_eq!(recorder.successes(), 400, "{summary:?}");
    // Only the 8 clients could send their requests on time. The others waited for the server, which
    // is no pacing error, and their latencies include the wait.
    assert!(recorder.pacing_errors().len() < 200, "{}", recorder.pacing_errors().len());
    let (meant, sent) = (recorder.latencies(OpKind::Get), recorder.service_times(OpKind::Get));
    let [meant, sent] = [meant, sent].map(|all| all.count_between(200_000_000, u64::MAX));
    assert!(meant > sent + 20, "{meant} slow latencies and {sent} slow service times");
}

#[test]
fn an_open_loop_that_is_interrupted_waits_for_no_request_that_is_due_later() {
    let Some(etcd) = start_etcd() else { return };
    let options = options(etcd.address);
    let interrupt = Arc::clone(&options.stop);
    let metrics = etcd.metrics;
    let mut driver = connect(options, 1).unwrap();
    let interrupter = std::thread::spawn(move || {
        wait_until("the first put", || puts(metrics) > 0.0);
        interrupt.store(true, Ordering::Relaxed);
    });
    // One request immediately, and the next one after 100 s.
    let pace = Pace::Open { rate: 0.01, arrivals: Arrivals::Constant };
    let until = Until::Elapsed { warmup_ns: 0, measure_ns: 3_600_000_000_000 };
    let begin = Instant::now();
    let (recorder, summary) = drive(&mut driver, workload(Mix::Put, false), pace, until);
    interrupter.join().unwrap();
    assert!(begin.elapsed() < Duration::from_secs(60), "{:?}", begin.elapsed());
    assert_eq!(summary.ended_early, Some(EndedEarly::Interrupted));
    assert_eq!((summary.scheduled, summary.sent, recorder.unsent()), (1, 1, 0));
}

#[test]
fn the_program_runs_at_one_rate_after_the_other() {
    let Some(etcd) = start_etcd() else { return };
    let endpoint = etcd.address.to_string();
    let output = program(env!("CARGO_BIN_EXE_beach-loadgen"))
        .args(["--target", "etcd"])
        .args(["--endpoints", &endpoint, "--workload", "put", "--clients", "4"])
        .args(["--sweep", "--rate", "100", "--warmup", "0s", "--duration", "100ms"])
        .args(["--quiet", "--no-probe", "--json", "-"])
        .output()
        .unwrap();
    // Do not check how many rates were sustained, because this depends on the machine.
    let report = String::from_utf8_lossy(&output.stdout);
    let sweep = "\"sweep\":{\"top_ops_s\":100.0,";
    assert!(report.contains(sweep), "{report} {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn keys_of_others_are_not_overwritten() {
    let Some(etcd) = start_etcd() else { return };
    let endpoint = etcd.address.to_string();
    let run = |more: &[&str]| {
        let mut loadgen = program(env!("CARGO_BIN_EXE_beach-loadgen"));
        loadgen.args(["--target", "etcd", "--endpoints", &endpoint, "--no-probe", "--quiet"]);
        loadgen.args(["--workload", "put", "--preload", "--keys", "20", "--key-size", "10"]);
        loadgen.args(["--clients", "1", "--warmup", "0s", "--duration", "50ms"]).args(more);
        String::from_utf8(loadgen.output().unwrap().stderr).unwrap()
    };
    assert_eq!(run(&[]), "");
    assert_eq!(run(&[]), "", "it recognizes its own keys");

    let put =
        program("etcdctl").args(["--endpoints", &endpoint, "put", "key:000007", "mine"]).output();
    assert!(put.unwrap().status.success());
    let said = run(&[]);
    assert!(said.contains("such as key:000007") && said.contains("nothing was written"), "{said}");
    assert_eq!(run(&["--overwrite"]), "");
}

#[test]
fn a_server_that_stays_away_ends_the_run_and_not_its_report() {
    let Some(etcd) = start_etcd() else { return };
    // The run is given up after 15 s.
    let (recorder, summary) = run_and_kill(etcd, 1, 120_000_000_000);
    assert_eq!(summary.ended_early, Some(EndedEarly::Outage));
    assert!(recorder.successes() > 0, "{:?}", recorder.first_error());
}

#[test]
fn a_server_that_ends_is_counted_and_the_run_goes_on() {
    let Some(etcd) = start_etcd() else { return };
    let (recorder, summary) = run_and_kill(etcd, 2, 8_000_000_000);
    assert!(recorder.successes() > 0, "{:?}", recorder.first_error());
    let errors = recorder.errors();
    assert!(errors.conn > 0 && errors.conn == errors.total(), "{errors:?}");
    assert!(summary.reconnects > 0 && summary.disconnected, "{summary:?}");
}

#[test]
fn large_values_and_deep_pipelines_pass_flow_control() {
    let Some(etcd) = start_etcd() else { return };
    let short = Until::Elapsed { warmup_ns: 0, measure_ns: 300_000_000 };
    for (keys, value_size, pipeline) in [(4_000, 16, 256), (16, 1 << 20, 1)] {
        let timeout = Duration::from_secs(60);
        let options = DriverOptions { pipeline, timeout, ..options(etcd.address) };
        let mut driver = connect(options, 1).unwrap();
        let gets = WorkloadOptions {
            mix: Mix::Get,
            keys,
            key_size: 16,
            value_size,
            seed: 1,
            preloaded: true,
        };
        run_workload(&mut driver, Workload::new(gets).unwrap(), Until::Written { keys });
        let read = run_workload(&mut driver, Workload::new(gets).unwrap(), short);
        assert!(read.successes() > 0 && read.not_found() == 0);
    }
}

/// Whether clients have sent puts to this member.
fn has_served_puts(etcd: &Etcd) -> bool {
    let counter = "grpc_server_started_total{grpc_method=\"Put\"";
    page(etcd.metrics, "/metrics").lines().any(|it| it.starts_with(counter) && !it.ends_with(" 0"))
}

fn is_leader(etcd: &Etcd) -> bool {
    page(etcd.metrics, "/metrics").contains("\netcd_server_is_leader 1")
}

#[test]
fn connections_go_to_the_leader_unless_they_are_spread() {
    let Some(mut members) = start_cluster(3, None) else { return };
    members.sort_by_cached_key(is_leader);
    let follower = options(members[0].address);
    let refused = connect(follower.clone(), 1).err().unwrap();
    assert!(refused.contains("follows member") && refused.contains("--spread"), "{refused}");

    let endpoints = members.iter().map(|etcd| etcd.address).collect();
    let all = DriverOptions { endpoints, ..follower };
    for spread in [false, true] {
        let protocol = etcd::Etcd::discover(&all, 3, spread).unwrap();
        let mut driver = Driver::connect(protocol, all.clone()).unwrap();
        run(&mut driver, Mix::Put, Until::Written { keys: 100 });
        let served: Vec<bool> = members.iter().map(has_served_puts).collect();
        assert_eq!(served, [spread, spread, true]);
    }
}

#[test]
fn new_connection_moves_from_a_follower_to_the_leader() {
    let Some(mut members) = start_cluster(3, None) else { return };
    members.sort_by_cached_key(is_leader);
    let follower = options(members[0].address);
    let endpoints = members.iter().map(|etcd| etcd.address).collect();
    let all = DriverOptions { endpoints, ..follower.clone() };

    // The driver begins at a follower, as after a broken connection.
    let protocol = etcd::Etcd::discover(&all, 1, false).unwrap();
    let mut driver = Driver::connect(protocol, follower).unwrap();
    run(&mut driver, Mix::Put, Until::Written { keys: 500 });
    assert!(has_served_puts(&members[2]));
}
