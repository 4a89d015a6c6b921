//! Requests on the HTTP port as RFC 9112 has them.

use std::io::{Read, Write};
use std::net::TcpStream;
use testkit::{Daemon, PATIENCE, http_get, netcat};

/// A connection that keeps what it has read beyond an answer.
struct Client {
    socket: TcpStream,
    input: Vec<u8>,
}

impl Client {
    fn of(daemon: &Daemon) -> Self {
        let socket = TcpStream::connect(daemon.http).expect("the HTTP port accepts");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        Self { socket, input: Vec::new() }
    }

    fn send(&mut self, request: &str) {
        self.socket.write_all(request.as_bytes()).expect("it reads");
    }

    /// The next answer to GET: its head and its content, by `Content-Length`.
    fn answer(&mut self) -> (String, String) {
        loop {
            let text = String::from_utf8(self.input.clone()).expect("text");
            if let Some((head, rest)) = text.split_once("\r\n\r\n") {
                let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
                let length: usize = length.expect("a length").parse().expect("a number");
                if rest.len() >= length {
                    self.input.drain(..head.len() + 4 + length);
                    return (head.to_owned(), rest[..length].to_owned());
                }
            }
            let mut chunk = [0; 4096];
            let n = self.socket.read(&mut chunk).expect("an answer");
            assert!(n > 0, "it closed the connection behind {text:?}");
            self.input.extend_from_slice(&chunk[..n]);
        }
    }

    fn assert_closed(&mut self) {
        assert_eq!(self.socket.read(&mut [0]).expect("no reset"), 0, "it stays open");
    }
}

fn first_line(answer: &[u8]) -> String {
    String::from_utf8_lossy(answer).lines().next().unwrap_or_default().to_owned()
}

#[test]
fn http_request_in_absolute_form_and_without_host() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    let port = daemon.http;
    let ask = |request: &str| first_line(&netcat(port, request.as_bytes()));
    let absolute = format!("GET http://{port}/healthz HTTP/1.1\r\nHost: {port}\r\n\r\n");
    assert_eq!(ask(&absolute), "HTTP/1.1 200 OK");
    assert_eq!(ask("GET /healthz HTTP/1.1\r\n\r\n"), "HTTP/1.1 400 Bad Request");
    assert_eq!(
        ask("GET /healthz HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n"),
        "HTTP/1.1 400 Bad Request"
    );
    // Health checks of HAProxy.
    assert_eq!(ask("OPTIONS / HTTP/1.0\r\n\r\n"), "HTTP/1.1 200 OK");
    let long = "x".repeat(10_000);
    assert_eq!(
        ask(&format!("GET /{long} HTTP/1.1\r\nHost: x\r\n\r\n")),
        "HTTP/1.1 414 URI Too Long"
    );
    assert!(http_get(port, "/healthz").contains("\r\nDate: "));
    daemon.assert_well();
}

#[test]
fn http_connection_with_several_requests() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut daemon = Daemon::start(&dir.path().join("data"), &[]);
    // In one segment, with content in between.
    let mut client = Client::of(&daemon);
    client.send(
        "GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n\
         POST /status HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nGET \
         POST /status HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n\
         GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n",
    );
    assert_eq!(client.answer().1, "ok\n");
    for _ in 0..2 {
        assert!(client.answer().0.starts_with("HTTP/1.1 405"));
    }
    let (head, body) = client.answer();
    assert!(head.contains("\r\nConnection: close") && body == "ready\n", "{head}");
    client.assert_closed();
    // One after the other, until the client ends it.
    let mut client = Client::of(&daemon);
    for _ in 0..3 {
        client.send("GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\n\r\n");
        let (head, body) = client.answer();
        assert!(head.contains("\r\nConnection: keep-alive") && body == "ok\n", "{head}");
    }
    client.send("GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    assert!(client.answer().0.contains("\r\nConnection: close"));
    client.assert_closed();
    // A client that waits for leave to send its content is answered at once.
    let mut client = Client::of(&daemon);
    client.send(
        "POST /status HTTP/1.1\r\nHost: x\r\nContent-Length: 9000\r\nExpect: 100-continue\r\n\r\n",
    );
    assert!(client.answer().0.starts_with("HTTP/1.1 405"));
    client.assert_closed();
    daemon.assert_well();
}

/// Guarantee: E4
#[test]
fn body_of_a_request_with_any_method_is_no_command() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    for method in ["patch", "Report", "m-search", "get", "put"] {
        let head = "/ HTTP/1.1\r\nHost: page.example\r\nOrigin: http://page.example";
        let request = format!("{method} {head}\r\nContent-Length: 15\r\n\r\n\nPUT a b\nQUIT\n\n");
        let answer = first_line(&netcat(daemon.listen, request.as_bytes()));
        assert!(answer.starts_with("HTTP/1.1 4"), "{method}: {answer}");
    }
    assert_eq!(daemon.connect().dump(), []);
}

#[test]
fn status_under_a_foreign_host_is_for_probes_but_not_for_browsers() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = crate::users::guarded(&dir.path().join("data"));
    for (port, path) in
        [(daemon.http, "/status"), (daemon.http, "/metrics"), (daemon.listen, "/metrics")]
    {
        for (host, agent, status) in [
            ("page.example", "Mozilla/5.0\r\nAccept-Language: en", 421),
            ("localhost", "Mozilla/5.0\r\nAccept-Language: en", 200),
            ("beach.svc", "Prometheus/3.0", 200),
        ] {
            let headers = format!("Host: {host}\r\nUser-Agent: {agent}\r\nConnection: close");
            let request = format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n");
            let answer = first_line(&netcat(port, request.as_bytes()));
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{request}{answer}");
        }
    }
}
