//! The settings of Debian's unit, kubeasz, OpenShift, and RKE2.

use super::*;
use crate::etcd::etcdctl;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;

fn serve(command: Command, dir: &Path, http: SocketAddr) -> Daemon {
    let mut daemon = Daemon::spawn(command, &dir.join("log"), http, http);
    wait_for_page(&mut daemon, "/readyz");
    daemon
}

fn plain_ports(client: SocketAddr) -> String {
    format!("--listen-client-urls=http://{client} --listen-peer-urls=http://{}", reserve_address())
}

/// The status of the response, or `000` without one.
fn curl(dir: &Path, line: &str) -> String {
    let line = format!("-s --noproxy * -o /dev/null -w %{{http_code}} {line}");
    run(Command::new("curl").args(line.split_whitespace()).current_dir(dir)).1
}

#[test]
fn config_file_limits_requests_and_systemd_is_notified() {
    if !has_etcdctl() || !has_program("curl", "curl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [client, peer] = [(); 2].map(|()| reserve_address());
    fs::create_dir(dir.path().join("d")).unwrap();
    let config = format!(
        "data-dir: d\nlisten-client-urls: http://{client}\nlisten-peer-urls: http://{peer}
max-request-bytes: 1000\nmax-txn-ops: 1\nenable-grpc-gateway: false\nlog-outputs: [own.log]
host-whitelist: a.example,{}",
        client.ip()
    );
    fs::write(dir.path().join("d/config"), config).unwrap();
    let systemd = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    systemd.set_read_timeout(Some(testkit::PATIENCE)).unwrap();

    let mut command = beachd(dir.path(), "etcd --config-file d/config");
    command.env("NOTIFY_SOCKET", dir.path().join("notify"));
    let _daemon = Daemon::spawn(command, &dir.path().join("log"), client, client);
    let mut message = [0; 7];
    systemd.recv(&mut message).unwrap();
    assert_eq!(&message, b"READY=1");

    let put = |len| etcdctl(client, &["put", "k", &"v".repeat(len)]);
    assert!(put(900).is_ok() && put(1_000).unwrap_err().contains("request is too large"));
    fs::write(dir.path().join("txn"), "\nget a\nget b\n\n\n").unwrap();
    let txn = fs::File::open(dir.path().join("txn")).unwrap();
    assert!(run(etcdctl_command(&[client], &["txn"]).stdin(txn)).1.contains("too many operations"));

    assert_eq!(curl(dir.path(), &format!("-d {{}} {client}/v3/maintenance/status")), "404");
    assert_eq!(curl(dir.path(), &format!("-H Host:a.example:1 {client}/health")), "200");
    assert_eq!(curl(dir.path(), &format!("-H Host:b.example {client}/health")), "421");
    assert!(fs::read_to_string(dir.path().join("own.log")).unwrap().contains("INFO"));
}

#[test]
fn each_socket_has_its_scheme_and_a_ca_alone_logs_no_user_in() {
    let Some(ca) = Authority::new().filter(|_| has_program("curl", "curl")) else { return };
    let member @ Member { client, peer, metrics, .. } = ca.member("a", 1);
    let plain = reserve_address();
    let line = format!(
        "etcd --listen-client-urls=https://{client},http://{plain},https://{plain},unixs://tls:0,unix:plain
         --listen-peer-urls=http://{peer} --listen-metrics-urls=https://{metrics}
         --cert-file=a.crt --key-file=key --trusted-ca-file=ca --tls-max-version=TLS1.2
         --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_CBC_SHA"
    );
    // The files of the Unix sockets remain after a kill.
    serve(beachd(ca.dir(), &line), ca.dir(), plain).kill();
    let _daemon = serve(beachd(ca.dir(), &line), ca.dir(), plain);

    let tls = "--cacert ca --cert client.crt --key key";
    for (line, status) in [
        (format!("{tls} https://{metrics}/metrics"), "200"),
        (format!("--cacert ca https://{metrics}/metrics"), "000"),
        (format!("http://{metrics}/metrics"), "000"),
        (format!("{tls} --unix-socket tls:0 https://{client}/health"), "200"),
        (format!("--unix-socket plain http://{client}/health"), "200"),
        (format!("{tls} https://{plain}/health"), "200"),
        (format!("--cacert ca https://{client}/health"), "000"),
        (format!("{tls} --tlsv1.3 https://{client}/health"), "000"),
        (format!("{tls} --ciphers ECDHE-RSA-AES256-GCM-SHA384 https://{client}/health"), "000"),
    ] {
        assert_eq!(curl(ca.dir(), &line), status, "{line}");
    }

    for line in [
        "user add root:r",
        "user grant-role root root",
        "user add client --no-password",
        "user grant-role client root",
        "auth enable",
    ] {
        ca.etcdctl(&member, line);
    }
    assert!(ca.try_etcdctl(&member, "get k").1.contains("user name is empty"));
}

#[test]
fn peer_port_accepts_only_the_allowed_names() {
    let Some(ca) = Authority::new() else { return };
    let Member { client, peer, .. } = ca.member("a", 1);
    let line = format!(
        "etcd --listen-client-urls=http://{client} --listen-peer-urls=https://{peer}
         --peer-cert-file=a.crt --peer-key-file=key --peer-trusted-ca-file=ca
         --peer-cert-allowed-cn=a,b"
    );
    let _daemon = serve(beachd(ca.dir(), &line), ca.dir(), client);

    let is_accepted = |name: &str| {
        let [tls_ca, tls_cert, tls_key] = ["ca", name, "key"].map(|it| Some(ca.dir().join(it)));
        let tls = beachdb_client::TlsArgs { tls_ca, tls_cert, tls_key, ..Default::default() };
        beachdb_client::survey(&peer.to_string(), tls.load().unwrap().as_ref(), &Default::default())
            .is_ok()
    };
    assert!(is_accepted("a.crt") && !is_accepted("client.crt"));
}

#[test]
fn missing_or_foreign_log_directory_stops_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let client = reserve_address();
    let ports = plain_ports(client);
    let etcd = |more: &str| beachd(dir.path(), &format!("etcd {ports} {more}"));
    let refuses = |more, why| {
        let (code, said) = run(&mut etcd(more));
        assert!(code == Some(1) && said.contains(why), "{more}: {said}");
    };
    let daemon = serve(etcd("--data-dir=d --wal-dir=w"), dir.path(), client);
    daemon.connect().put(b"k", b"v").written();
    daemon.kill();

    refuses("--data-dir=new --wal-dir=w", "is the log of another one");
    refuses("--data-dir=d --wal-dir=other", "correct --wal-dir");
    run(Command::new("cp").args(["-a", "d", "copy"]).current_dir(&dir));
    refuses("--data-dir=copy", "belongs to");
    fs::rename(dir.path().join("w"), dir.path().join("moved")).unwrap();
    refuses("--data-dir=d --wal-dir=w", "is missing");
    refuses("--data-dir=d", "is missing");

    let daemon = serve(etcd("--data-dir=d --wal-dir=moved"), dir.path(), client);
    assert_eq!(daemon.connect().get(b"k").as_deref(), Some(&b"v"[..]));
}

#[test]
fn log_directory_may_be_inside_the_data_directory() {
    let rows = [
        ("true", "etcd --wal-dir=d/wal", false),
        ("mkdir -p d/a/b/lost+found", "--raft-dir=./d/../d/a/b", false),
        ("mkdir -p d/wal; ln -s d/wal alias", "--raft-dir=alias", false),
        ("true", "--raft-dir=d", false),
        ("true", "--raft-dir=d/raft", false),
        ("mkdir d fast; ln -s ../fast d/wal", "--raft-dir=d/wal", true),
        // A first start of 0.4 has failed here.
        ("mkdir -p d/w/beachdb-1; ln -s $PWD/d/w/beachdb-1 d/raft", "--raft-dir=d/w", true),
    ];
    for (script, flags, is_linked) in rows {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(run(Command::new("sh").args(["-ec", script]).current_dir(&dir)).0, Some(0));
        let client = reserve_address();
        let ports = match flags.starts_with("etcd") {
            true => plain_ports(client),
            false => format!("--listen={client} --peer-listen={} --http=off", reserve_address()),
        };
        let command = || beachd(dir.path(), &format!("{flags} {ports} --data-dir=d"));

        let daemon = serve(command(), dir.path(), client);
        daemon.connect().put(b"k", b"v").written();
        daemon.kill();
        assert_eq!(dir.path().join("d/raft").is_symlink(), is_linked, "{flags}");
        let daemon = serve(command(), dir.path(), client);
        assert_eq!(daemon.connect().get(b"k").as_deref(), Some(&b"v"[..]), "{flags}");
    }
}

#[test]
fn log_directory_inside_excuses_no_other_file() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["d/photos", "d/wal"] {
        fs::create_dir_all(dir.path().join(name)).unwrap();
    }
    let [client, peer] = [(); 2].map(|()| reserve_address());
    let line =
        format!("--data-dir=d --raft-dir=d/wal --listen={client} --peer-listen={peer} --http=off");
    let (code, said) = run(&mut beachd(dir.path(), &line));
    assert!(code == Some(1) && said.contains("has data (photos)"), "{said}");
}

#[test]
fn websocket_may_have_only_the_servers_address_as_its_origin() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path(), &["--insecure"]);
    for (host, origin, is_accepted) in [
        ("127.0.0.1:1", "127.0.0.1:1", true),
        ("127.0.0.1:1", "127.0.0.1:2", false),
        ("a.example:1", "a.example:1", false),
    ] {
        let request = format!(
            "GET /v3/watch HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{origin}\r\n\
             Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a2V5\r\n\r\n"
        );
        let reply = testkit::netcat(daemon.listen, request.as_bytes());
        assert_eq!(reply.starts_with(b"HTTP/1.1 101"), is_accepted, "{origin}");
    }
}

#[test]
fn umask_opens_sockets_and_logs_to_others_but_never_data() {
    for (umask, socket, log) in [(0, 0o777, 0o666), (0o022, 0o755, 0o644), (0o077, 0o700, 0o600)] {
        let dir = tempfile::tempdir().unwrap();
        let [client, peer] = [(); 2].map(|()| reserve_address());
        let line = format!(
            "etcd --listen-client-urls=http://{client},unix:socket --listen-peer-urls=http://{peer}
             --log-outputs=own.log,stderr"
        );
        let mut command = beachd(dir.path(), &line);
        // SAFETY: `umask` takes no pointers, and may be called after a fork.
        unsafe {
            command.pre_exec(move || {
                nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_retain(umask));
                Ok(())
            });
        }
        let daemon = serve(command, dir.path(), client);
        wait_until("a log line", || daemon.log().contains("INFO"));

        let mode = |name| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("socket"), mode("own.log")), (socket, log));
        assert_eq!(mode("default.etcd/IDENTITY") & 0o007, 0);
    }
}

#[test]
fn auto_tls_replaces_the_certificates_of_etcd_once() {
    if !has_program("openssl", "openssl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let ports = ["client", "peer"].map(|port| dir.path().join("default.etcd/fixtures").join(port));
    for port in &ports {
        fs::create_dir_all(port).unwrap();
        let line = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /O=etcd
                    -keyout key.pem -out cert.pem";
        let (code, said) =
            run(Command::new("openssl").args(line.split_whitespace()).current_dir(port));
        assert_eq!(code, Some(0), "{said}");
    }

    let [client, peer, http] = [(); 3].map(|()| reserve_address());
    let line = format!(
        "etcd --auto-tls --peer-auto-tls --listen-client-urls=https://{client}
         --listen-peer-urls=https://{peer} --listen-metrics-urls=http://{http}"
    );
    let [first, second] = [(); 2].map(|()| {
        serve(beachd(dir.path(), &line), dir.path(), http).kill();
        ports.each_ref().map(|port| fs::read(port.join("cert.pem")).unwrap())
    });
    assert_eq!(first, second);
}

#[test]
fn bracketed_address_serves_and_the_quota_gets_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let [client, peer, http] = [(); 3].map(|()| reserve_address());
    let line = format!(
        "etcd --listen-client-urls=http://[{}]:{} --listen-peer-urls=http://{peer} \
         --listen-metrics-urls=http://{http} --quota-backend-bytes=1000000",
        client.ip(),
        client.port()
    );
    let daemon = serve(beachd(dir.path(), &line), dir.path(), http);
    assert!(daemon.log().contains("warning: --quota-backend-bytes has no effect"));
    let status = testkit::beachctl(&["--endpoints", &client.to_string(), "--json", "status"], b"");
    assert!(status.ok().replace(' ', "").contains(r#""etcd_flags":true"#));
}

#[test]
fn refusal_of_a_translated_value_is_short_and_escaped() {
    let dir = tempfile::tempdir().unwrap();
    let value = r"\e[2J \u202e".repeat(1_000);
    for key in ["tls-min-version", "initial-cluster"] {
        fs::write(dir.path().join("config"), format!("{key}: \"{value}\"")).unwrap();
        let (code, said) = run(&mut beachd(dir.path(), "check-config -- --config-file config"));
        assert!(code == Some(2) && said.contains(key), "{said}");
        assert!(said.len() < 2_000 && !said.contains(['\x1b', '\u{202e}']), "{said:?}");
    }
}
