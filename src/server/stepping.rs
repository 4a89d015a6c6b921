//! Lets the simulator run the server on its own [`System`].

use crate::commands::cli::{Cli, Command};
use crate::config::etcd_flags::{self, Invocation};
use crate::config::{Config, Given};
use crate::daemon::further_region::Attempt;
use crate::daemon::region_loop::RegionLoop;
use crate::daemon::regions::Process;
use crate::{End, FurtherRegion, Logging, Reloader, ServerError, System};
use beachdb_base::Nanos;
use beachdb_env::Disk;
use beachdb_node::Node;
use std::error::Error;
use std::ffi::OsString;
use std::rc::Rc;

/// Reads a command line of `beachd`, native or with etcd's flags. Variables have no effect.
pub fn read_settings(words: &[String], disk: &dyn Disk) -> Result<(Cli, Given, Config), String> {
    let line = match etcd_flags::translate(words.iter().map(OsString::from), [], disk) {
        Invocation::Run(line) => line,
        Invocation::Print(text) => return Err(text),
        Invocation::Refuse(problems) => return Err(problems.join("\n")),
    };
    let (cli, given) = Given::read_flags(&line.words).map_err(|error| error.to_string())?;
    let config = given.load(disk).map_err(|problems| problems.to_string())?;
    Ok((cli, given, config))
}

/// The loop of one region, whose caller runs each turn.
pub struct Daemon(RegionLoop, Option<FurtherRegion>);

impl Daemon {
    /// Starts `beachd` or `beachd restore` with this command line, up to its first turn. Returns
    /// the loop of the first region, unless that was moved away.
    pub fn start(system: Rc<dyn System>, words: &[String]) -> Result<Option<Self>, Box<dyn Error>> {
        let env = system.blocking_env();
        let (cli, given, config) = read_settings(words, &*env.disk)?;
        crate::check_start(&*env.disk, &config)?;
        let restore = match &cli.command {
            None => None,
            Some(Command::Restore(args)) if !args.no_start => Some(args),
            Some(_) => return Err("this command runs no daemon".into()),
        };

        let reloader = Reloader::new(given, config, Logging::unused(env.clock), env.disk);
        let process = Process::new(system.descriptor_limit(), &reloader);
        let (_, first) = crate::daemon::start(system, process, reloader, restore)?;
        Ok(first.map(|first| Self(first, None)))
    }

    /// Tries to open a further region. [`System::start_region`] gets it back for another attempt.
    pub fn open(
        system: &Rc<dyn System>,
        mut region: FurtherRegion,
    ) -> Result<Option<Self>, ServerError> {
        let again = match region.attempt(Rc::clone(system))? {
            Attempt::Opened(region_loop) => return Ok(Some(Self(*region_loop, Some(region)))),
            Attempt::Busy => Some(region),
            Attempt::Needless => region.end(Ok(())),
        };
        again.map(|region| system.start_region(region)).transpose()?;
        Ok(None)
    }

    /// Whether the process outlives this loop, whose replica was removed.
    #[must_use]
    pub fn ends_alone(&self) -> bool {
        self.0.ends_alone()
    }

    /// Deletes that replica. Returns its region if another start was requested meanwhile.
    pub fn delete(self) -> Result<Option<FurtherRegion>, ServerError> {
        self.0.delete()?;
        Ok(self.1.and_then(|region| region.end(Ok(()))))
    }

    /// Waits for input or a timer, and runs one turn.
    pub fn step(&mut self) -> Result<(), End> {
        self.0.event_loop.step()
    }

    /// Continues after [`End::Reopen`].
    pub fn reopen(self) -> Result<Self, ServerError> {
        Ok(Self(self.0.reopen()?, self.1))
    }

    /// When the next turn is due without an event.
    #[must_use]
    pub const fn due(&self) -> Option<Nanos> {
        self.0.event_loop.due()
    }

    /// The node.
    #[must_use]
    pub fn node(&self) -> &Node {
        self.0.event_loop.node()
    }
}
