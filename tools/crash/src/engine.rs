//! The embedded engine as a target: a worker process writes through `beachdb_engine::Db` and
//! reports on its standard output, mostly without a sync, which must survive a kill too; another
//! one scans. Both are this program under hidden names (`worker`, `dump`).

use super::db_options::options;
use super::ground::Ground;
use super::oracle::{Oracle, Violation};
use super::pipe::Message;
use super::plan::Plan;
use super::process::{Process, failed, own_program};
use super::strike::Strike;
use super::target::{End, Ending, PATIENCE, Target, feed_and_kill};
use super::workload::{Content, Workload, agree, digest};
use super::writer::{Outcome, Writer};
use super::{Plant, audit};
use beachdb_base::batch::WriteBatch;
use beachdb_engine::db::{Db, Effect, WriteOptions};
use beachdb_env::{Disk, os};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::channel;

/// The embedded engine.
#[derive(Clone, Debug)]
pub struct EngineTarget {
    /// What is written.
    pub workload: Workload,
    /// Where the database is.
    pub ground: Rc<Ground>,
    /// Where the children's standard error goes.
    pub stderr: PathBuf,
    /// The bug in the worker.
    pub plant: Option<Plant>,
    /// The bug in the database.
    pub planted: Option<String>,
}

impl EngineTarget {
    fn child(&self, verb: &str) -> Result<Command, Violation> {
        let mut command = own_program(self.planted.as_deref())?;
        command.arg(verb).arg("--data").arg(self.ground.data());
        Ok(command)
    }
}

impl Target for EngineTarget {
    fn write_until_killed(&mut self, oracle: &mut Oracle, plan: Plan) -> Result<End, Violation> {
        let mut command = self.child("worker")?;
        let next: Vec<String> = (0..self.workload.writers)
            .map(|writer| oracle.next_operation(writer).to_string())
            .collect();
        command.arg("--seed").arg(self.workload.seed.to_string());
        command.arg("--keys").arg(self.workload.keys_per_writer.to_string());
        command.arg("--next").arg(next.join(","));
        command.args(self.ground.strike(plan).arguments());
        match self.plant {
            Some(Plant::EarlyAck) => drop(command.args(["--plant", "early-ack"])),
            Some(Plant::SplitBatch) => drop(command.args(["--plant", "split-batch"])),
            None => {}
        }
        let mut process = Process::start(command, "the engine's worker", &self.stderr)?;
        let (to, messages) = channel();
        let reader = process.forward_messages(to);
        let outcome = feed_and_kill(&mut process, &self.ground, &messages, oracle, plan, PATIENCE);
        drop(process);
        // It ends with the pipe.
        drop(reader.join());
        outcome
    }

    fn audit(&self, files: &Path, content: &Content, cycle: u64) -> Result<(), Violation> {
        let copy = self.stderr.with_file_name("engine-copy");
        audit::run(files, &copy, content, self.workload.seed, cycle)
            .map_err(|e| failed(e.to_string()))
    }

    fn recover(&mut self, ending: Ending) -> Result<Content, Violation> {
        let mut command = self.child("dump")?;
        command.arg("--writers").arg(self.workload.writers.to_string());
        command.arg("--keys").arg(self.workload.keys_per_writer.to_string());
        if ending == Ending::Close {
            command.arg("--close");
        }
        let mut process = Process::start(command, "the recovering engine", &self.stderr)?;
        let (to, messages) = channel();
        let reader = process.forward_messages(to);
        let mut content = Content::new();
        loop {
            match messages.recv_timeout(PATIENCE) {
                Ok(Message::Entry { key, value }) => drop(content.insert(key, value)),
                Ok(Message::End { digest: said }) if said == digest(&content) => break,
                Ok(Message::Ready) => {}
                Ok(other) => {
                    return Err(failed(format!(
                        "unexpected message from the recovering engine: {}",
                        other.to_line()
                    )));
                }
                Err(_) => return Err(process.obituary("while it recovered")),
            }
        }
        if ending == Ending::Close && !process.wait(PATIENCE)?.success() {
            return Err(process.obituary("while it closed the database"));
        }
        self.ground.crash(&mut process)?;
        drop(process);
        drop(reader.join());
        Ok(content)
    }
}

fn open(data: &Path, disk: Arc<dyn Disk>) -> Result<Db, String> {
    Db::open(data, options(disk)).map_err(|e| format!("cannot open {}: {e}", data.display()))
}

/// The worker process: a thread for each number in `next`, until it is killed or strikes itself.
/// Returns only with an error.
pub fn work(
    data: &Path,
    strike: Strike,
    workload: Workload,
    next: &[u64],
    plant: Option<Plant>,
) -> Result<(), String> {
    let db = open(data, strike.disk())?;
    // If the channel is closed, the controller is gone and the worker goes too.
    let send = |message: Message| message.send(&mut std::io::stdout().lock()).is_ok();
    send(Message::Ready);
    let write = |batch: &WriteBatch, sync| match db.write(batch.clone(), WriteOptions { sync }) {
        Ok(_) => Outcome::Done,
        Err(e) if e.effect() == Effect::NotApplied => Outcome::Refused(e.to_string()),
        Err(e) => Outcome::Unknown(e.to_string()),
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..)
            .zip(next)
            .map(|(writer, &next)| Writer { workload, writer, next, plant })
            .map(|task| scope.spawn(move || task.run(send, write)))
            .collect();
        let join = |writer: std::thread::ScopedJoinHandle<'_, Result<(), String>>| {
            writer.join().unwrap_or_else(|_| Err("a writer panicked".into()))
        };
        writers.into_iter().map(join).find(Result::is_err).unwrap_or(Ok(()))
    })
}

/// The reading process: reads everything, by a scan and key by key, prints it, and then closes the
/// database or waits to be killed.
pub fn dump(data: &Path, workload: Workload, close: bool) -> Result<(), String> {
    let db = open(data, os::env().disk)?;
    let say = |e: &dyn std::fmt::Display| format!("cannot scan {}: {e}", data.display());
    let mut content = Content::new();
    for entry in db.iter() {
        let entry = entry.map_err(|e| say(&e))?;
        content.insert(entry.key.to_vec(), entry.value.to_vec());
    }
    for key in workload.keys() {
        agree(&content, &key, db.get(&key).map_err(|e| say(&e))?.as_deref())?;
    }
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for (key, value) in &content {
        let (key, value) = (key.clone(), value.clone());
        Message::Entry { key, value }.send(&mut out).map_err(|e| say(&e))?;
    }
    if close {
        db.close().map_err(|e| format!("cannot close {}: {e}", data.display()))?;
        return Message::End { digest: digest(&content) }.send(&mut out).map_err(|e| say(&e));
    }
    Message::End { digest: digest(&content) }.send(&mut out).map_err(|e| say(&e))?;
    loop {
        std::thread::park();
    }
}
