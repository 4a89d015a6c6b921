//! The run: rounds in which the engines take turns. Each step runs in its own child process, so
//! that its memory does not include that of other steps. All file systems are synced before each
//! child.
//!
//! The steps, and the workloads of their children:
//! - `fillseq`: fillseq, settled. It starts from nothing, and leaves nothing.
//! - `sync`: fillsync. It starts from nothing, and leaves nothing.
//! - `batches`: fillbatchsync. It starts from nothing, and leaves nothing.
//! - `fill`: fillrandom, settled. It starts from nothing, and leaves all keys, closed.
//! - `reads`: readrandom, readmissing, readseq, seekrandom (and filteronly, once). It starts from
//!   all keys, and leaves all keys, closed.
//! - `overwrite`: overwrite, settled; only in a large run. It starts from all keys, and leaves all
//!   keys, closed.
//! - `exit`: overwrite of a quarter of the keys, at most 250,000; a sync; then the process ends
//!   without closing. It starts from all keys, and leaves all keys, not closed.
//! - `reopen`: reopen. It starts from all keys, and leaves nothing.
//!
//! So a reopen finds the same unflushed writes in every engine. The order of the engines changes
//! with each round.

use crate::Kind;
use beach_loadgen::embedded::process;
use beach_loadgen::embedded::{BenchOptions, BenchResult, BenchWorkload, Leave};
use beach_loadgen::status::say;
use serde::{Deserialize, Serialize};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The argument that makes this program a child; the next one is its [`Task`] as JSON.
pub const CHILD: &str = "--child";
/// Unsettled writes before an exit without close; less than a memtable holds.
const UNSETTLED_MAX: u64 = 250_000;

/// A step of a round, in the order of a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum Step {
    /// Put all keys in order
    FillSeq,
    /// Puts with one sync each
    Sync,
    /// Batches with one sync each
    Batches,
    /// Put all keys in random order; required for reads, overwrite, exit, and reopen
    Fill,
    /// Gets and scans
    Reads,
    /// Overwrite keys
    Overwrite,
    /// Overwrite keys, then exit without closing the database
    Exit,
    /// Open the database after exit
    Reopen,
}

/// The task of a child process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Task {
    /// The engine.
    pub engine: Kind,
    /// Its workloads and settings.
    pub options: BenchOptions,
}

/// A run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The engines to compare.
    pub engines: Vec<Kind>,
    /// Number of rounds.
    pub rounds: u32,
    /// The steps of each engine in a round.
    pub steps: Vec<Step>,
    /// Settings of all steps. Each step sets its own `workloads`, `existing`, and `leave`.
    pub options: BenchOptions,
    /// The program that runs tasks: normally this one.
    pub program: PathBuf,
}

/// One result.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Row {
    /// The round, from 1.
    pub round: u32,
    /// The step.
    pub step: Step,
    /// The result of the workload.
    #[serde(flatten)]
    pub result: BenchResult,
}

/// Runs the plan; calls `each` with every row.
pub fn run(plan: &Plan, mut each: impl FnMut(&Row)) -> Result<(), String> {
    let needs_fill = |s: &Step| matches!(s, Step::Reads | Step::Overwrite | Step::Exit);
    if plan.steps.iter().any(needs_fill) && !plan.steps.contains(&Step::Fill)
        || plan.steps.contains(&Step::Reopen) && !plan.steps.contains(&Step::Exit)
    {
        return Err(
            "--only: reads, overwrite, and exit require fill, and reopen requires exit".into()
        );
    }
    for round in 1..=plan.rounds {
        for turn in 0..plan.engines.len() {
            let engine = plan.engines[(turn + round as usize - 1) % plan.engines.len()];
            let outcome = plan.steps.iter().try_for_each(|step| {
                let task = task(plan, engine, *step, turn == 0);
                process::sync_disks();
                child(plan, &task, |result| each(&Row { round, step: *step, result })).map_err(
                    |e| format!("{} in step {step:?} of round {round}: {e}", engine.name()),
                )
            });
            process::remove_all(&plan.options.dir)?;
            outcome?;
        }
    }
    Ok(())
}

fn task(plan: &Plan, engine: Kind, step: Step, first: bool) -> Task {
    use BenchWorkload::{
        FillBatchSync, FillRandom, FillSeq, FillSync, FilterOnly, Overwrite, ReadMissing,
        ReadRandom, ReadSeq, Reopen, SeekRandom,
    };
    let num = plan.options.num;
    let mut options = plan.options.clone();
    (options.workloads, options.existing, options.leave) = match step {
        Step::FillSeq => (vec![FillSeq], false, Leave::Nothing),
        Step::Sync => (vec![FillSync], false, Leave::Nothing),
        Step::Batches => (vec![FillBatchSync], false, Leave::Nothing),
        Step::Fill => (vec![FillRandom], false, Leave::Closed),
        Step::Reads => {
            let mut workloads = vec![ReadRandom, ReadMissing, ReadSeq, SeekRandom];
            workloads.extend((first || engine == Kind::Beachdb).then_some(FilterOnly));
            workloads.retain(|w| *w != FilterOnly || engine == Kind::Beachdb);
            (workloads, true, Leave::Closed)
        }
        Step::Overwrite => (vec![Overwrite], true, Leave::Closed),
        Step::Exit => (vec![Overwrite], true, Leave::Open),
        Step::Reopen => (vec![Reopen], true, Leave::Nothing),
    };
    if step == Step::Exit {
        options.writes = Some((num / 4).clamp(1, UNSETTLED_MAX));
        options.settle = false;
    }
    Task { engine, options }
}

/// Runs one task in a new process.
fn child(plan: &Plan, task: &Task, mut each: impl FnMut(BenchResult)) -> Result<(), String> {
    let json = serde_json::to_string(task).map_err(|e| e.to_string())?;
    let mut child = Command::new(&plan.program)
        .args([CHILD, &json])
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|e| format!("starting {}: {e}", plan.program.display()))?;
    let stdout = child.stdout.take().ok_or("the child has no output")?;
    let mut read = Ok(());
    for line in BufReader::new(stdout).lines() {
        let parsed = line.map_err(|e| e.to_string()).and_then(|line| {
            serde_json::from_str(&line)
                .map_err(|e| format!("the child printed a line that is not a result: {line}: {e}"))
        });
        match parsed {
            Ok(result) => each(result),
            Err(e) => read = read.and(Err(e)),
        }
    }
    let status = child.wait().map_err(|e| e.to_string())?;
    read?;
    if status.success() { Ok(()) } else { Err(format!("the child ended with {status}")) }
}

/// Runs the task of a child process. Does not return, because it may have to end without closing
/// anything.
pub fn be_child(task: &str) -> ! {
    let outcome = serde_json::from_str(task).map_err(|e| format!("invalid task: {e}")).and_then(
        |task: Task| {
            task.engine.run(&task.options, |result| {
                let mut stdout = std::io::stdout().lock();
                let written =
                    writeln!(stdout, "{}", result.to_json()).and_then(|()| stdout.flush());
                written.expect("the parent reads until its child ends");
            })
        },
    );
    if let Err(e) = &outcome {
        say(format_args!("{e}"));
    }
    process::exit_at_once(i32::from(outcome.is_err()))
}
