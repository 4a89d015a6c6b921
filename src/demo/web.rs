//! The HTTP port of the demo: the page, its events, the lessons, the buttons, and a write.
//!
//! Each change needs the random secret in a header. Another site cannot know it, and cannot send
//! such a header without a permission that this port never gives.

use crate::nodes::Action;
use crate::state::{LOADS, NODES, State};
use crate::{POLL, visitor};
use beachdb_base::limits::MAX_HTTP_REQUEST_BYTES;
use beachdb_etcd::http_connection::{
    Connection, Content, Head, Invalid, Response, Rules, Syntax, TEXT,
};
use beachdb_page::files::{self, HTML, INDEX, POLICY};
use beachdb_page::lessons::Lesson;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

const RULES: Rules = Rules {
    syntax: Syntax::Strict,
    max_line_bytes: usize::MAX,
    max_head_bytes: MAX_HTTP_REQUEST_BYTES,
};
const OK: (u16, &str) = (200, "OK");
const NOT_FOUND: (u16, &str) = (404, "Not Found");
const EVENTS: &str = "text/event-stream";
const TIMEOUT: Duration = Duration::from_secs(10);
/// A viewer gets the state of the demo at least once in this many polls.
const POLLS_PER_EVENT: u32 = 10;

struct Page {
    status: (u16, &'static str),
    content_type: &'static str,
    policy: &'static str,
    body: String,
}

impl Page {
    fn text(status: (u16, &'static str), body: &str) -> Self {
        Self { status, content_type: TEXT, policy: POLICY, body: body.to_owned() }
    }

    fn of_type(content_type: &'static str, body: &str) -> Self {
        Self { content_type, ..Self::text(OK, body) }
    }
}

pub struct Web {
    pub state: Arc<State>,
    pub secret: String,
    pub commands: Sender<(Action, u64)>,
    pub writes: Sender<visitor::Write>,
}

impl Web {
    pub fn answer(&self, mut socket: TcpStream) -> io::Result<()> {
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let mut connection = Connection::new(&RULES);
        let Page { status, content_type, policy, body } = loop {
            let mut chunk = [0; 2048];
            let len = socket.read(&mut chunk)?;
            connection.input.extend_from_slice(&chunk[..len]);
            match connection.read_head(|head| self.route(head)) {
                Ok(Some(page)) => break page,
                Ok(None) if len > 0 => {}
                Ok(None) | Err(Invalid::LargeHead) => return Ok(()),
                Err(_) => break Page::text((400, "Bad Request"), "not an HTTP/1.1 request\n"),
            }
        };

        let fields = &[
            ("Content-Security-Policy", policy),
            ("X-Content-Type-Options", "nosniff"),
            ("Cache-Control", "no-store"),
        ];
        let response = Response { status, content_type, fields };
        let mut bytes = Vec::new();
        connection.respond(&response, Content::UntilClose(body.as_bytes()), &mut bytes);
        socket.write_all(&bytes)?;
        if content_type == EVENTS { self.stream(socket) } else { Ok(()) }
    }

    fn route(&self, head: &Head<'_>) -> Page {
        let header = |name| head.values(name).next().unwrap_or_default();
        let host = header("host").split(|byte| *byte == b':').next();
        if !matches!(host, Some(b"127.0.0.1" | b"localhost")) {
            let why = "open the demo under 127.0.0.1 or localhost\n";
            return Page::text((421, "Misdirected Request"), why);
        }
        let path = head.target.split('?').next().unwrap_or_default();
        match head.method {
            "GET" => page(path),
            "POST" if header("x-demo-token") != self.secret.as_bytes() => {
                let why = "the buttons need the address that beachd demo has printed\n";
                Page::text((403, "Forbidden"), why)
            }
            "POST" if path == "/demo/put" => {
                match visitor::put(&self.state, header("x-demo-put")) {
                    Ok(write) => {
                        drop(self.writes.send(write));
                        Page::text(OK, "ok\n")
                    }
                    Err(why) => Page::text((422, "Unprocessable Content"), &why),
                }
            }
            "POST" if self.press(path).is_some() => Page::text(OK, "ok\n"),
            _ => Page::text(NOT_FOUND, "no such button\n"),
        }
    }

    /// Carries out `/demo/ACTION/NODE` or `/demo/load/NAME`.
    fn press(&self, path: &str) -> Option<()> {
        let (action, argument) = path.strip_prefix("/demo/")?.split_once('/')?;
        let action = match action {
            "load" => {
                self.state.lock().load = LOADS.into_iter().find(|(name, _)| *name == argument)?;
                return Some(());
            }
            "kill" => Action::Kill,
            "restart" => Action::Restart,
            "pause" => Action::Pause,
            "resume" => Action::Resume,
            "isolate" => Action::Isolate,
            "reconnect" => Action::Reconnect,
            _ => return None,
        };
        let node = argument.parse().ok().filter(|node| NODES.contains(node))?;
        self.commands.send((action, node)).ok()
    }

    /// Sends what has changed. A slow viewer misses the frames between two writes.
    fn stream(&self, mut socket: TcpStream) -> io::Result<()> {
        let (mut sent_frame, mut sent_demo) = (None, None);
        loop {
            for poll in 0..POLLS_PER_EVENT {
                let demo = self.state.json();
                if poll == 0 || sent_demo.as_ref() != Some(&demo) {
                    socket.write_all(format!("event: demo\ndata: {demo}\n\n").as_bytes())?;
                    sent_demo = Some(demo);
                }
                let frame = self.state.lock().frame.clone();
                if let Some(frame) = frame.filter(|new| sent_frame.as_ref() != Some(new)) {
                    socket.write_all(format!("{frame}\n").as_bytes())?;
                    sent_frame = Some(frame);
                }
                std::thread::sleep(POLL);
            }
        }
    }
}

fn page(path: &str) -> Page {
    if path == "/" {
        Page::of_type(HTML, INDEX)
    } else if path == "/events" {
        Page::of_type(EVENTS, "")
    } else if let Some((content_type, text)) = files::file(path) {
        Page::of_type(content_type, text)
    } else if let Some(lesson) = path.strip_prefix("/lessons/").and_then(Lesson::named) {
        // A replay contains its own policy, which allows its inline script.
        Page { policy: "frame-ancestors 'none'", ..Page::of_type(HTML, &lesson.record().html()) }
    } else {
        let why = "no such page; /metrics and /status are at the HTTP ports of the nodes\n";
        Page::text(NOT_FOUND, why)
    }
}
