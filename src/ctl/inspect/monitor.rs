//! `monitor`: shows the requests of all clients as a node answers them.
//!
//! The node buffers requests between two polls, up to a limit. It drops the others, and this
//! command prints their number.

use super::clients::caller;
use crate::cli::args::Monitor;
use crate::cluster::collect::time;
use crate::cluster::session::Session;
use crate::text::document::{Line, add_exact_key};
use crate::text::output::Failure;
use crate::text::{printable, readable};
use beachdb_env::os::pause;
use beachdb_proto::documents::{self, Document, MonitoredRequest};
use beachdb_proto::{MonitorRequest, text};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

/// The time between two polls. The node buffers up to 1,024 requests in between.
const PAUSE: Duration = Duration::from_millis(50);

pub fn run(session: &mut Session, args: &Monitor) -> Result<(), Failure> {
    let prefix = args.backslashes.bound("--prefix", &args.prefix, false)?;
    let filter = MonitorRequest {
        opcodes: args.requests.iter().fold(0, |all, opcode| all | 1 << opcode.byte()),
        one_in: args.sample,
        us_min: u32::try_from(args.slower.as_micros()).unwrap_or(u32::MAX),
        outcome: args.outcome,
        keys: args.keys,
        prefix: &prefix,
    };
    let as_json = session.out.json;
    let client = session.client()?;
    let mut left = args.count.unwrap_or(u64::MAX);
    loop {
        let document = printable::fetch::<documents::Monitor>(client, |it| it.monitor(&filter))?;
        let mut out = io::stdout().lock();
        for request in &document.requests {
            if left == 0 {
                return Ok(());
            }
            left -= 1;
            if as_json {
                writeln!(out, "{}", Line(&with_exact_key(request)))?;
            } else {
                writeln!(out, "{}", readable::for_stdout(line(request)))?;
            }
        }
        match document.dropped {
            0 => {}
            dropped if as_json => writeln!(out, "{}", json!({"dropped": dropped}))?,
            dropped => {
                writeln!(
                    out,
                    "# {dropped} requests are missing: use --sample or a filter to show fewer"
                )?;
            }
        }
        out.flush()?;
        drop(out);
        if left == 0 {
            return Ok(());
        }
        pause(PAUSE);
    }
}

/// The request as JSON, with the bytes of its key added. The node sends the key in quotes.
fn with_exact_key(request: &Document<MonitoredRequest>) -> Value {
    let mut json = request.json().clone();
    let tokens = request.key.as_ref().map(|key| text::tokens(key.as_bytes()));
    if let Some(Ok([key])) = tokens.as_ref().map(|tokens| tokens.as_deref()) {
        add_exact_key(&mut json, &key.bytes);
    }
    json
}

/// `GET        ok          0.3 ms    42 bytes  app@10.0.0.9:50312  "user/7"`.
fn line(request: &MonitoredRequest) -> String {
    let took = time(request.us * 1_000);
    let caller = caller(request.user.as_deref(), request.client.as_deref());
    format!(
        "{:<9}  {:<10}  {took:>8}  {:>8} bytes  {}  {}",
        request.request,
        request.outcome,
        request.bytes,
        caller.unwrap_or_else(|| format!("connection {}", request.connection)),
        request.key.as_deref().unwrap_or_default(),
    )
    .trim_end()
    .to_owned()
}
