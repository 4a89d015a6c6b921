//! The HTTP port of the demo: the page, its events, the lessons, and the buttons.
//!
//! A button needs the random token in a header. Another site cannot know it, and cannot send such a
//! header without a permission that this port never gives.

use crate::nodes::Action;
use crate::state::{LOADS, NODES, State};
use crate::{POLL, proxy};
use beachdb_base::limits::MAX_HTTP_REQUEST_BYTES;
use beachdb_page::files::{self, HTML, INDEX, POLICY};
use beachdb_page::lessons::Lesson;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

const TEXT: &str = "text/plain; charset=utf-8";
const TIMEOUT: Duration = Duration::from_secs(10);
/// A viewer gets the state of the demo at least once in this many polls.
const POLLS_PER_EVENT: u32 = 10;

struct Web {
    state: Arc<State>,
    token: String,
    commands: Sender<(Action, u64)>,
}

pub fn serve(
    state: &Arc<State>,
    listener: &TcpListener,
    token: String,
    commands: Sender<(Action, u64)>,
) {
    let web = Web { state: Arc::clone(state), token, commands };
    proxy::accept(listener, move |socket| web.answer(socket));
}

impl Web {
    fn answer(&self, mut socket: TcpStream) -> io::Result<()> {
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let mut input = Vec::new();
        while !input.windows(4).any(|end| end == b"\r\n\r\n") {
            let mut chunk = [0; 2048];
            match socket.read(&mut chunk)? {
                len if len > 0 && input.len() < MAX_HTTP_REQUEST_BYTES => {
                    input.extend(&chunk[..len])
                }
                _ => return Ok(()),
            }
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut request = httparse::Request::new(&mut headers);
        if request.parse(&input).is_err() {
            return reply(socket, "400 Bad Request", TEXT, "not an HTTP/1.1 request\n");
        }
        let header = |name: &str| {
            let found =
                request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
            found.and_then(|header| str::from_utf8(header.value).ok()).unwrap_or_default()
        };
        if !matches!(header("host").split(':').next(), Some("127.0.0.1" | "localhost")) {
            let why = "open the demo under 127.0.0.1 or localhost\n";
            return reply(socket, "421 Misdirected Request", TEXT, why);
        }
        let path = request.path.and_then(|target| target.split('?').next()).unwrap_or_default();
        match request.method {
            Some("GET") => self.get(socket, path),
            Some("POST") if header("x-demo-token") != self.token => {
                let why = "the buttons need the address that beachd demo has printed\n";
                reply(socket, "403 Forbidden", TEXT, why)
            }
            Some("POST") if self.press(path).is_some() => reply(socket, "200 OK", TEXT, "ok\n"),
            _ => reply(socket, "404 Not Found", TEXT, "no such button\n"),
        }
    }

    fn get(&self, socket: TcpStream, path: &str) -> io::Result<()> {
        if path == "/" {
            reply(socket, "200 OK", HTML, INDEX)
        } else if path == "/events" {
            self.stream(socket)
        } else if let Some((content_type, text)) = files::file(path) {
            reply(socket, "200 OK", content_type, text)
        } else if let Some(lesson) = path.strip_prefix("/lessons/").and_then(Lesson::named) {
            // A replay contains its own policy, which allows its inline script.
            send(socket, "200 OK", HTML, "frame-ancestors 'none'", &lesson.record().html())
        } else {
            let why = "no such page; /metrics and /status are at the HTTP ports of the nodes\n";
            reply(socket, "404 Not Found", TEXT, why)
        }
    }

    /// Carries out `/demo/ACTION/NODE` or `/demo/load/NAME`.
    fn press(&self, path: &str) -> Option<()> {
        let (action, argument) = path.strip_prefix("/demo/")?.split_once('/')?;
        let action = match action {
            "load" => {
                let load = LOADS.into_iter().find(|(name, _)| *name == argument)?;
                self.state.set_load(load);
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
        socket.write_all(head("200 OK", "text/event-stream", POLICY).as_bytes())?;
        let (mut sent_frame, mut sent_demo) = (None, None);
        loop {
            for poll in 0..POLLS_PER_EVENT {
                let demo = self.state.json();
                if poll == 0 || sent_demo.as_ref() != Some(&demo) {
                    socket.write_all(format!("event: demo\ndata: {demo}\n\n").as_bytes())?;
                    sent_demo = Some(demo);
                }
                if let Some(frame) =
                    self.state.frame().filter(|new| sent_frame.as_ref() != Some(new))
                {
                    socket.write_all(format!("{frame}\n").as_bytes())?;
                    sent_frame = Some(frame);
                }
                std::thread::sleep(POLL);
            }
        }
    }
}

/// The head of a response that ends with its connection.
fn head(status: &str, content_type: &str, policy: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Security-Policy: {policy}\r\n\
         X-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n"
    )
}

fn reply(socket: TcpStream, status: &str, content_type: &str, body: &str) -> io::Result<()> {
    send(socket, status, content_type, POLICY, body)
}

fn send(mut to: TcpStream, status: &str, kind: &str, policy: &str, body: &str) -> io::Result<()> {
    to.write_all((head(status, kind, policy) + body).as_bytes())
}
