use super::*;
use crate::testing::http_answer;
use beachdb_base::limits::MAX_HTTP_REQUEST_BYTES;
use page::{Answer, Responder};
use request::MAX_HTTP_LINE_BYTES;

struct Fixed(Result<(), String>);
impl Pages for Fixed {
    fn ready(&self) -> Result<(), String> {
        self.0.clone()
    }
    fn status(&self) -> String {
        "{}".into()
    }
    fn metrics(&self) -> String {
        "beachd_up 1\n".into()
    }
    fn wall_s(&self) -> Option<u64> {
        Some(784_111_777)
    }
}

/// Status, fields, and content of the answer to complete bytes.
fn ask(request: &str) -> (u16, String, String) {
    let Answer { bytes, .. } = http_answer(request.as_bytes(), &Fixed(Ok(())))
        .unwrap_or_else(|| panic!("waits: {request}"));
    let text = String::from_utf8(bytes).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let (line, fields) = head.split_once("\r\n").unwrap();
    let status = line.strip_prefix("HTTP/1.1 ").unwrap()[..3].parse().unwrap();
    (status, format!("{fields}\r\n"), body.to_owned())
}

fn status(request: &str) -> u16 {
    ask(request).0
}

#[test]
fn page_of_each_path_and_method() {
    for (line, status, body) in [
        ("GET /", 200, "beachd\n\n/healthz\n/readyz\n/status\n/metrics\n"),
        ("GET /healthz", 200, "ok\n"),
        ("GET /readyz?verbose", 200, "ready\n"),
        ("GET /readyz/non_learner?verbose", 200, "[+]non_learner ok\nok\n"),
        ("GET /readyz?exclude=non_learner", 200, "ok\n"),
        ("GET /livez", 200, "ok\n"),
        ("GET /health", 200, r#"{"health":"true","reason":""}"#),
        ("OPTIONS /livez", 200, ""),
        ("GET /status", 200, "{}\n"),
        ("GET /metrics", 200, "beachd_up 1\n"),
        ("HEAD /metrics", 200, ""),
        ("OPTIONS /metrics", 200, ""),
        ("OPTIONS *", 200, ""),
        ("OPTIONS /nowhere", 404, "no such page; there are /healthz /readyz /status /metrics\n"),
        ("GET /nowhere", 404, "no such page; there are /healthz /readyz /status /metrics\n"),
        ("HEAD /nowhere", 404, ""),
        ("POST /status", 405, "this port only answers GET and HEAD\n"),
        ("CONNECT db:443", 405, "this port only answers GET and HEAD\n"),
        ("BREW /status", 501, "no such method; this port answers GET and HEAD\n"),
    ] {
        let (got, fields, content) = ask(&format!("{line} HTTP/1.1\r\nHost: x\r\n\r\n"));
        assert_eq!((got, content.as_str()), (status, body), "{line}");
        assert!(fields.contains("Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n"), "{fields}");
        let allows = fields.contains("Allow: GET, HEAD, OPTIONS\r\n");
        assert_eq!(allows, status == 405 || (line.starts_with("OPTIONS") && status == 200));
    }
    let length = |line| ask(&format!("{line} /metrics HTTP/1.0\r\n\r\n")).1;
    assert_eq!(length("GET"), length("HEAD"), "HEAD has the fields of GET");
}

#[test]
fn readyz_says_why_not() {
    let pages = Fixed(Err("no leader".into()));
    let reply = http_answer(b"GET /readyz HTTP/1.0\r\n\r\n", &pages).unwrap();
    let reply = String::from_utf8(reply.bytes).unwrap();
    assert!(reply.starts_with("HTTP/1.1 503") && reply.ends_with("not ready: no leader\n"));
}

#[test]
fn host_is_there_once_in_http_1_1() {
    for (head, expected) in [
        ("GET /healthz HTTP/1.1\r\n", 400),
        ("HEAD /healthz HTTP/1.1\r\n", 400),
        ("GET /healthz HTTP/1.1\r\nHost: a\r\nhost: a\r\n", 400),
        ("GET /healthz HTTP/1.0\r\nHost: a\r\nhost: a\r\n", 400),
        ("GET /healthz HTTP/1.1\r\nHost: a/b\r\n", 400),
        ("GET /healthz HTTP/1.1\r\nHost: a b\r\n", 400),
        ("GET /healthz HTTP/1.1\r\nHost:\r\n", 200),
        ("GET /healthz HTTP/1.1\r\nhOST: [::1]:7402\r\n", 200),
        ("GET /healthz HTTP/1.0\r\n", 200),
    ] {
        let (status, fields, content) = ask(&format!("{head}\r\n"));
        assert_eq!(status, expected, "{head}");
        assert!(fields.contains("Connection: close\r\n"));
        assert_eq!(content.is_empty(), head.starts_with("HEAD"), "{head}");
    }
}

#[test]
fn target_in_each_form() {
    for (target, expected) in [
        ("http://db:7402/healthz", 200),
        ("HTTP://10.0.0.1/status?x=http://y/", 200),
        ("http://db", 200),
        ("http://db?x", 200),
        ("http://db/nowhere", 404),
        ("http:///healthz", 400),
        ("http://user@db/healthz", 400),
        ("https://db/healthz", 421),
        ("healthz", 400),
        ("*", 400),
    ] {
        let request = format!("GET {target} HTTP/1.1\r\nHost: other\r\n\r\n");
        assert_eq!(status(&request), expected, "{target}");
    }
    assert_eq!(status("OPTIONS http://db HTTP/1.1\r\nHost: db\r\n\r\n"), 200);
}

#[test]
fn request_is_bounded_and_garbage_is_refused() {
    assert!(http_answer(b"GET /status HTTP/1.1\r\nHost", &Fixed(Ok(()))).is_none());
    let line = |bytes: usize| format!("GET /{} HTTP/1.1\r\n", "x".repeat(bytes - 15));
    assert_eq!(status(&format!("{}Host: x\r\n\r\n", line(8_000))), 404);
    assert_eq!(status(&format!("{}Host: x\r\n\r\n", line(MAX_HTTP_LINE_BYTES + 2))), 414);
    assert_eq!(status(&format!("GET /{}", "x".repeat(MAX_HTTP_LINE_BYTES))), 414);
    let long = "x".repeat(MAX_HTTP_REQUEST_BYTES);
    assert_eq!(status(&format!("GET / HTTP/1.1\r\nCookie: {long}")), 431);
    assert_eq!(status(&format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(65))), 431);
    assert_eq!(status("\u{0}\u{1}\u{2}\r\n\r\n"), 400);
    assert_eq!(status("GET / HTTP/1.1\r\nHost : x\r\n\r\n"), 400, "no space before a colon");
    assert_eq!(status("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), 505);
}

/// What is answered to several requests, as status and whether the connection ends.
fn answers(input: &[u8]) -> Vec<(u16, bool)> {
    let mut responder = Responder::new();
    responder.connection.input.extend_from_slice(input);
    let mut found = Vec::new();
    while !responder.connection.is_finished()
        && let Some(answer) = responder.answer(&Fixed(Ok(())), true)
    {
        let status = std::str::from_utf8(&answer.bytes[9..12]).unwrap().parse().unwrap();
        found.push((status, responder.connection.is_last()));
    }
    found
}

#[test]
fn connection_persists_when_asked_to_or_for_the_next_request() {
    let get = "GET /healthz HTTP/1.1\r\nHost: x\r\n";
    let asked = format!("{get}Connection: Upgrade, Keep-Alive\r\n\r\n");
    let close = format!("{get}Connection: close\r\n\r\n");
    assert_eq!(answers(format!("{get}\r\n").as_bytes()), [(200, true)]);
    assert_eq!(answers(format!("{get}\r\n{get}\r\n").as_bytes()), [(200, false), (200, true)]);
    assert_eq!(answers(format!("{asked}{asked}").as_bytes()), [(200, false), (200, false)]);
    assert_eq!(answers(format!("{close}{asked}").as_bytes()), [(200, true)]);
    let old = "GET /healthz HTTP/1.0\r\n";
    assert_eq!(answers(format!("{old}\r\n{old}\r\n").as_bytes()), [(200, true)]);
    assert_eq!(answers(format!("{old}Connection: keep-alive\r\n\r\n").as_bytes()), [(200, false)]);
}

#[test]
fn content_is_passed_over() {
    let next = "GET /nowhere HTTP/1.1\r\nHost: x\r\n\r\n";
    for (fields, content, expected) in [
        ("Content-Length: 2", "{}", 405),
        ("Content-Length: 0", "", 405),
        ("Transfer-Encoding: chunked", "3;x=y\r\nabc\r\n1\r\n\n\r\n0\r\n\r\n", 405),
        ("Transfer-Encoding: Chunked", "0\r\nTrailer: x\r\n\r\n", 405),
    ] {
        let request = format!("POST /status HTTP/1.1\r\nHost: x\r\n{fields}\r\n\r\n{content}");
        let both = format!("{request}{next}");
        assert_eq!(answers(both.as_bytes()), [(expected, false), (404, true)], "{fields}");
        for end in 0..request.len() {
            assert_eq!(answers(&request.as_bytes()[..end]), [], "{:?}", &request[..end]);
        }
    }
    for (fields, content, expected) in [
        ("Content-Length: 2, 2", "{}", 400),
        ("Content-Length: +2", "{}", 400),
        ("Content-Length: 2\r\nContent-Length: 2", "{}", 400),
        ("Content-Length: 2\r\nTransfer-Encoding: chunked", "0\r\n\r\n", 400),
        ("Transfer-Encoding: gzip, chunked", "0\r\n\r\n", 501),
        ("Transfer-Encoding: chunked", "x\r\n\r\n", 400),
        ("Transfer-Encoding: chunked", "\r\n\r\n", 400),
        ("Transfer-Encoding: chunked", "0;\nGET /status HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        ("Transfer-Encoding: chunked", "1\r\nabc\r\n0\r\n\r\n", 400),
        // The end of these is not waited for.
        ("Content-Length: 99999999999999999999999", "{}", 405),
        ("Content-Length: 9000\r\nExpect: 100-continue", "", 405),
    ] {
        let request = format!("POST /status HTTP/1.1\r\nHost: x\r\n{fields}\r\n\r\n{content}");
        assert_eq!(answers(request.as_bytes()), [(expected, true)], "{fields}");
    }
    let endless = format!("{:x}\r\n", usize::MAX);
    let request =
        format!("GET / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n{endless}");
    assert_eq!(answers(request.as_bytes()), []);
}
