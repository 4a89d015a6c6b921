//! The daemon as a target: the real `beachd` on ports that the system picks, written to by one
//! client a writer. Where it is to strike itself at a point, it is the same server under a hidden
//! name of this program (`daemon`), on a [`StrikingDisk`](super::strike).

use super::Plant;
use super::ground::Ground;
use super::oracle::{Oracle, Violation};
use super::pipe::Message;
use super::plan::Plan;
use super::process::{Process, failed, own_program, sibling_program};
use super::strike::Strike;
use super::target::{End, Ending, PATIENCE, Target, feed_and_kill};
use super::workload::{Content, Workload, agree};
use super::writer::{Outcome, Writer};
use beachdb_base::planted::PRESENT;
use beachdb_client::{Client, ClientError, ClientOptions, ScanOptions};
use beachdb_env::os::OsClock;
use beachdb_proto::Effect;
use beachdb_server::config::Given;
use beachdb_server::{self as server, Logging, Reloader};
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

/// Small, so that a few hundred writes flush.
const SETTINGS: [&str; 2] = ["--memtable-size", "1MiB"];
/// Keys in one read: a reply has room for this many of the largest values.
const KEYS_AT_ONCE: usize = 256;

/// The daemon.
#[derive(Clone, Debug)]
pub struct DaemonTarget {
    /// What is written.
    pub workload: Workload,
    /// Where its data is.
    pub ground: Rc<Ground>,
    /// Where the daemon's standard error goes.
    pub stderr: PathBuf,
    /// The program; by default the one beside this program.
    pub beachd: Option<PathBuf>,
    /// The bug in the writers.
    pub plant: Option<Plant>,
    /// The bug in the database.
    pub planted: Option<String>,
}

impl DaemonTarget {
    /// `strike`: it ends itself.
    fn start(&self, strike: Option<&Strike>) -> Result<Process, Violation> {
        // A build with planted bugs always runs its built-in server, because it has no `beachd`
        // next to it.
        let mut command = if strike.is_some() || self.planted.is_some() || PRESENT {
            let mut command = own_program(self.planted.as_deref())?;
            let strike = strike.map(Strike::arguments).unwrap_or_default();
            command.arg("daemon").args(strike).args(["--", "beachd"]);
            command
        } else {
            let beachd = self.beachd.clone();
            Command::new(beachd.map_or_else(|| sibling_program("beachd"), Ok)?)
        };
        testkit::place_settings(&mut command, self.ground.data(), &[]);
        command.args(SETTINGS);
        Process::start(command, "beachd", &self.stderr)
    }
}

/// `beachd` with `arguments`, the first one being its name, on the disk of `strike`.
pub fn serve(strike: Strike, arguments: Vec<OsString>) -> Result<(), String> {
    let (_, given) = Given::read(arguments).map_err(|e| e.to_string())?;
    let disk = strike.disk();
    let config = given.load(&*disk).map_err(|e| e.to_string())?;
    let logging = Logging::start(&config, Arc::new(OsClock::new())).map_err(|e| e.to_string())?;
    server::run(Reloader::new(given, config, logging, disk), None).map_err(|e| e.to_string())
}

/// The address in `beachd ready node=1 role=leader listen=127.0.0.1:7400 …`.
fn endpoint_of(line: &str) -> Option<String> {
    testkit::ready_field(line, "listen").map(String::from)
}

/// Sends the endpoint when the daemon is ready, and then reads on so that it never blocks on a full
/// pipe.
fn watch_for_ready(process: &mut Process, on_ready: impl FnOnce(String) + Send + 'static) {
    let stdout = process.take_stdout();
    let mut on_ready = Some(on_ready);
    // Not joined: it ends with the daemon.
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if let Some(endpoint) = endpoint_of(&line)
                && let Some(on_ready) = on_ready.take()
            {
                on_ready(endpoint);
            }
        }
    });
}

fn client(endpoint: &str) -> Result<Client, String> {
    let options = ClientOptions {
        timeout: PATIENCE,
        name: "beach-crash".into(),
        ..ClientOptions::new([endpoint])
    };
    Client::with_options(options).map_err(|e| e.to_string())
}

/// Writes as one writer until the daemon is gone.
fn write(task: Writer, endpoint: &str, to: &Sender<Message>) {
    // Killed before it could connect: it wrote nothing.
    let Ok(mut client) = client(endpoint) else { return };
    let outcome = task.run(
        |message| to.send(message).is_ok(),
        // Tried once: after the kill a client that tries again would wait for the daemon to come
        // back.
        |batch, _| match client.write_many([batch], 1).remove(0) {
            Ok(_) => Outcome::Done,
            Err(e @ ClientError::NotSent { .. }) => Outcome::Gone(e.to_string()),
            Err(e) if e.effect() == Effect::NotApplied => Outcome::Refused(e.to_string()),
            Err(e) => Outcome::Unknown(e.to_string()),
        },
    );
    // The kill: every writer ends this way.
    if let Err(why) = outcome {
        log::debug!("writer {}: {why}", task.writer);
    }
}

impl Target for DaemonTarget {
    fn write_until_killed(&mut self, oracle: &mut Oracle, plan: Plan) -> Result<End, Violation> {
        let mut process =
            self.start(plan.point().is_some().then(|| self.ground.strike(plan)).as_ref())?;
        let (to, messages) = channel();
        let tasks: Vec<Writer> = (0..self.workload.writers)
            .map(|writer| {
                let next = oracle.next_operation(writer);
                Writer { workload: self.workload, writer, next, plant: self.plant }
            })
            .collect();
        watch_for_ready(&mut process, move |endpoint| {
            // Nobody listens any more: the daemon was killed.
            drop(to.send(Message::Ready));
            for task in tasks {
                let (endpoint, to) = (endpoint.clone(), to.clone());
                std::thread::spawn(move || write(task, &endpoint, &to));
            }
        });
        // The channel ends with the last writer.
        feed_and_kill(&mut process, &self.ground, &messages, oracle, plan, PATIENCE)
    }

    fn recover(&mut self, ending: Ending) -> Result<Content, Violation> {
        let mut process = self.start(None)?;
        let (to, ready) = channel();
        // If the receiver is dropped, no thread waits for the address.
        watch_for_ready(&mut process, move |endpoint| drop(to.send(endpoint)));
        let Ok(endpoint) = ready.recv_timeout(PATIENCE) else {
            return Err(process.obituary("while it recovered"));
        };
        let content = read(&endpoint, self.workload)
            .map_err(|e| failed(format!("{e}\n{}", process.last_words())))?;
        if ending == Ending::Close {
            process.terminate();
            if !process.wait(PATIENCE)?.success() {
                return Err(process.obituary("after SIGTERM"));
            }
        }
        self.ground.crash(&mut process)?;
        Ok(content)
    }
}

/// Everything, by a scan and key by key.
fn read(endpoint: &str, workload: Workload) -> Result<Content, String> {
    let mut client = client(endpoint)?;
    let options = ScanOptions { page_entries: 1_000, ..ScanOptions::default() };
    let content = client
        .scan(options)
        .map(|entry| entry.map(|e| (e.key.to_vec(), e.value.to_vec())).map_err(|e| e.to_string()))
        .collect::<Result<Content, String>>()?;
    let keys: Vec<Vec<u8>> = workload.keys().collect();
    for keys in keys.chunks(KEYS_AT_ONCE) {
        let found = client.multi_get(keys.iter().map(Vec::as_slice)).map_err(|e| e.to_string())?;
        for (key, found) in keys.iter().zip(found.values) {
            agree(&content, key, found.as_ref().map(|(_, value)| &value[..]))?;
        }
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ready_line_names_the_endpoint() {
        let line =
            "beachd ready node=1 role=leader listen=127.0.0.1:7400 http=127.0.0.1:7402 data=./d";
        assert_eq!(endpoint_of(line).as_deref(), Some("127.0.0.1:7400"));
        assert_eq!(endpoint_of("beachd listens"), None);
        assert_eq!(endpoint_of("something beachd ready listen=x"), None);
    }
}
