//! `beachd demo`: three real nodes in a temporary directory, with a load and a page that can
//! disturb them.
//!
//! ```text
//!  beachctl ─▶ PORT ─────▶ a running node's client port
//!  browser ──▶ PORT + 2 ─▶ `web` ◀─ frames ─ `view` ◀─ `relay` ◀─ each node's page
//!                            ├─ buttons ─▶ `nodes`: signals and processes
//!                            └─ a write ─▶ `visitor`: a client, and a reader of sstables
//!  node ─────▶ `proxy` of another node ─▶ its peer port, unless one of them is isolated
//! ```
//!
//! The demo owns the two public ports, so that they work whichever node is killed. Everything
//! listens on loopback only.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

#![allow(clippy::disallowed_methods, reason = "the demo runs processes, threads, and timers")]

mod findings;
mod load;
mod nodes;
mod ports;
mod proxy;
mod relay;
mod state;
mod view;
mod visitor;
mod web;

use beachdb_base::access::Token;
use beachdb_env::Random;
use beachdb_env::os::OsRandom;
use nodes::Nodes;
use ports::Ports;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use state::{NODES, Port, State};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// How often the threads look at the shared state.
const POLL: Duration = Duration::from_millis(100);
/// Without an acknowledged write, the address is printed after this time. The page then shows why.
const START: Duration = Duration::from_secs(15);
/// The demo tries this many sets of ports. They stay below those of outgoing connections.
const PORT_ATTEMPTS: usize = 20;

/// Runs the demo until a signal ends it. Clients connect to `port`, and the other ports follow it.
/// If it `may_move`, it tries higher ports when one is in use.
///
/// # Errors
/// A port is in use, or the nodes cannot start. The text says what to do.
pub fn run(port: u16, may_move: bool) -> Result<(), String> {
    let attempts = if may_move { PORT_ATTEMPTS } else { 1 };
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT] {
        signal_hook::flag::register(signal, Arc::clone(&is_stopped))
            .map_err(|e| format!("cannot handle signals: {e}"))?;
    }

    // 1. Open all ports first, so that nothing has started if one is in use.
    let Ports { state, clients, browsers, proxies } = Ports::open(port, attempts)?;
    let state = Arc::new(state);

    // 2. Start the nodes and the threads. The end of the process ends the threads.
    let mut nodes = Nodes::start(Arc::clone(&state))?;
    let mut random = OsRandom::new();
    let secret = Token::new(|| random.next_u64()).reveal().to_owned();
    // Scripts read this address, so it keeps the name `token`.
    let address = format!("http://{}/#token={secret}", state.address(0, Port::Http));
    let (commands, received) = mpsc::channel();
    for (node, listener) in proxies {
        spawn(&state, move |state| proxy::serve_peers(state, node, &listener));
    }
    spawn(&state, move |state| proxy::serve_clients(state, &clients));
    let (writes, acknowledged) = mpsc::channel();
    let web = web::Web { state: Arc::clone(&state), secret, commands, writes };
    std::thread::spawn(move || proxy::accept(&browsers, move |socket| web.answer(socket)));
    let dir = nodes.dir().to_owned();
    spawn(&state, move |state| visitor::follow(state, &dir, &acknowledged));
    let (frames, relayed) = mpsc::channel();
    for node in NODES {
        let frames = frames.clone();
        spawn(&state, move |state| relay::run(state, node, &frames));
    }
    spawn(&state, move |state| view::run(state, &relayed));
    spawn(&state, load::run);

    // 3. Carry out the buttons. Only this thread starts processes, because they end with it.
    let mut is_announced = false;
    let started = Instant::now();
    while !is_stopped.load(Ordering::Relaxed) {
        let pressed = received.recv_timeout(POLL).ok();
        let failure = pressed.and_then(|(action, node)| nodes.act(action, node).err());
        match failure.or_else(|| nodes.reap()) {
            Some(failure) if is_announced => drop(writeln!(io::stderr(), "beachd: {failure}")),
            Some(failure) if !is_stopped.load(Ordering::Relaxed) => return Err(failure),
            _ => {}
        }
        let has_written = state.lock().counts.acknowledged > 0;
        if !is_announced && (has_written || started.elapsed() > START) {
            is_announced = true;
            // A closed stdout is no reason to stop the nodes.
            drop(announce(&state, &nodes, &address, port));
        }
    }
    Ok(())
}

fn announce(state: &State, nodes: &Nodes, page: &str, usual_port: u16) -> io::Result<()> {
    let clients = state.address(0, Port::Client);
    if clients.port() != usual_port {
        writeln!(
            io::stdout(),
            "The usual ports from {usual_port} on are not all free, so the demo uses others.\n\
             beachctl reaches it only with the --endpoints below.\n"
        )?;
    }
    writeln!(
        io::stdout(),
        "Three nodes are running. Open their page:\n\n  {page}\n\n\
         Clients connect to {clients}:\n\n  \
         beachctl --endpoints {clients} status\n  etcdctl --endpoints {clients} put beach sand\n\n\
         Ctrl-C stops the nodes, and removes their data and logs in {}.",
        nodes.dir().display()
    )
}

fn spawn(state: &Arc<State>, work: impl FnOnce(&Arc<State>) + Send + 'static) {
    let state = Arc::clone(state);
    std::thread::spawn(move || work(&state));
}
