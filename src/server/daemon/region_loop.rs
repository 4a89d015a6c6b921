//! Builds and runs the event loop of one region: its ports, its node, its links to other nodes.

use crate::audit::Auditor;
use crate::clients::rules::ClientRules;
use crate::config::budget::Budget;
use crate::config::reload::Reloader;
use crate::config::start_plan::Opening;
use crate::config::{Addresses, Advertised, Config, Origin, settings};
use crate::daemon::exit_check::ExitCheck;
use crate::daemon::preparation::{self, refusal};
use crate::daemon::regions::Regions;
use crate::daemon::system::System;
use crate::event_loop::{
    Context, End, EventLoop, Limits, LoopConfig, Ports, RegionHandle, Service, first_queue_bytes,
};
use crate::net::tls_config::{Certificates, TlsConfig};
use crate::observation::recorder::Dumper;
use crate::peers::{Me, Peers};
use crate::{ServerError, nanos};
use beachdb_base::limits::{LEASE_DRIFT_PPM, MAX_BATCH_OPS};
use beachdb_base::{ClusterUid, NodeId, RegionId};
use beachdb_env::{Env, Jobs, Lane};
use beachdb_node::{FatalError, NodeConfig, OpenError};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The directory, the cluster, and the addresses of a region.
pub(crate) struct Place {
    /// `None`: the first region of the machine.
    pub further: Option<RegionId>,
    pub dir: PathBuf,
    pub cluster_id: String,
    pub advertised: Advertised,
    pub opening: Opening,
}

impl Place {
    pub fn of_first_region(config: &Config, advertised: Advertised, opening: Opening) -> Self {
        let (dir, cluster_id) = (config.data_dir(), config.get(&settings::CLUSTER_ID));
        Self { further: None, dir, cluster_id, advertised, opening }
    }
}

/// A loop that has its ports and its certificates, but no node yet.
pub(crate) struct Unopened {
    system: Rc<dyn System>,
    ports: Ports,
    pub certificates: Certificates,
    /// The fingerprint of the certificate files, taken before they were loaded.
    fingerprint: u64,
}

impl Unopened {
    /// Opens the ports, and reads the certificates. Also returns the addresses, with the ports that
    /// the system has picked.
    pub fn bind(
        system: Rc<dyn System>,
        reloader: &Reloader,
        at: &Addresses,
    ) -> Result<(Self, Addresses), ServerError> {
        let queue_bytes = first_queue_bytes(system.heap(), reloader.config().sizes.process_limit());
        let (ports, bound) = Ports::bind(&*system.network(), at, queue_bytes)?;
        Ok((Self::with_ports(system, ports, reloader)?, bound))
    }

    fn with_ports(
        system: Rc<dyn System>,
        ports: Ports,
        reloader: &Reloader,
    ) -> Result<Self, ServerError> {
        let (disk, tls) = (reloader.disk(), &reloader.config().tls);
        let fingerprint = tls.fingerprint(&*disk);
        let certificates = tls.load(&*disk)?;
        Ok(Self { system, ports, certificates, fingerprint })
    }

    /// Carries out the start plan for a first region that has just closed its node.
    fn prepare_again(&self, regions: &Regions, config: &Config) -> Result<Place, ServerError> {
        let env = Env { disk: Arc::clone(&regions.process.disk), ..self.system.blocking_env() };
        let at = config.advertised(&regions.first_ports);
        let (random, tls) = (&mut *self.system.random(), self.certificates.peer.as_ref());

        match preparation::prepare_directory(&env, random, config, None, &at, tls)? {
            Some(opening) => Ok(Place::of_first_region(config, at, opening)),
            None => Err(refusal(config, "IDENTITY was replaced while the node was running").into()),
        }
    }
}

/// The event loop of a region, with everything that is needed to open its node again.
pub(crate) struct RegionLoop {
    pub event_loop: EventLoop,
    system: Rc<dyn System>,
    regions: Arc<Regions>,
    place: Place,
    exit_check: ExitCheck,
}

impl RegionLoop {
    /// Opens the node, and builds its loop. From now on, SIGTERM and SIGINT reach that loop.
    pub fn open(
        Unopened { system, ports, certificates, fingerprint }: Unopened,
        regions: &Arc<Regions>,
        place: Place,
        reloader: Reloader,
    ) -> Result<Self, ServerError> {
        let config = &reloader.config().clone();
        let process = &regions.process;
        let budget = Budget::new(config, regions.count());

        // 1. Start the thread for SIGHUP now. A later failure to start it would end a healthy
        //    process.
        let Env { clock, jobs, .. } = system.loop_env();
        let env =
            Env { clock, disk: Arc::clone(&process.disk), jobs: process.compactions.apply(jobs) };
        finish_jobs(&*env.jobs, [Lane::Settings]);

        // 2. Recover the node. This may take long, and clients wait in the listen queue.
        let mut service = open_node(&*system, config, budget, &place, &env)?;
        let node = service.node_mut();
        if place.further.is_none() {
            preparation::finish(&*env.disk, config, node)?;
        }
        let exit_check = ExitCheck::prepare(&*env.disk, &place.dir);
        node.set_settings(config.status());
        node.set_certificates(certificates.expiry());

        // 3. Set up the links. Their handshakes need the identity from the data directory.
        let me = Me {
            replica: node.replica(),
            cluster_uid: node.cluster(),
            cluster: place.cluster_id.clone(),
            peer_address: place.advertised.peer.clone(),
            client_address: place.advertised.client.clone(),
            features: node.config().features(),
            expectations: place.opening.expectations.clone(),
        };
        let jobs = Arc::clone(&env.jobs);
        let mut peers = Peers::new(me, ports.peer, system.network(), jobs, system.random());
        peers.tls = certificates.peer;
        peers.has_derived_number = place.opening.is_etcd_member;
        if let Some(list) = place.opening.list() {
            peers.set_list(list.clone());
        }

        let limits = Limits::new(config, regions.count(), process.descriptors);
        node.set_max_open_tables(limits.open_tables);

        // 4. Build the loop.
        system.catch_stop_signals()?;
        let dumper = Dumper {
            replica: node.replica(),
            dir: place.dir.clone(),
            events: node.trace().reader(),
            clock: Arc::clone(&env.clock),
            disk: reloader.disk(),
        };
        system.write_on_panic(dumper.clone());
        let prints_ready =
            place.further.is_none() || process.lacks_ready_line.swap(false, Ordering::SeqCst);
        let disk = Arc::clone(&env.disk);
        let settings = LoopConfig {
            reloader,
            prints_ready,
            on_terminal: process.on_terminal,
            tls: TlsConfig::new(config.tls.clone(), disk, certificates.client, fingerprint),
            is_etcd_member: place.opening.is_etcd_member,
            rules: ClientRules::of(config),
        };
        regions.subscribe(&system.network().waker());
        let region = Some(RegionHandle::new(Arc::clone(regions), place.further));
        let mut cx = Context::new(Rc::clone(&system), env, service, peers, settings, limits);
        cx.audit = process.audit.clone().map(|queue| Auditor::new(queue, Arc::clone(&cx.clock)));
        let event_loop = EventLoop::new(cx, ports.listener, ports.http, dumper, region);
        Ok(Self { event_loop, system, regions: Arc::clone(regions), place, exit_check })
    }

    /// Closes the node after [`End::Reopen`], and opens its directory again. New connections wait
    /// in the listen queues meanwhile.
    pub fn reopen(self) -> Result<Self, ServerError> {
        let Self { event_loop, system, regions, mut place, .. } = self;

        // The node keeps its lock until no job can write to its files. The other lanes only read,
        // and a name lookup may hang, so another thread waits for them.
        let jobs = event_loop.jobs();
        finish_jobs(&*jobs, Lane::ALL.into_iter().filter(|lane| !lane.is_unordered()));
        let (ports, reloader) = event_loop.close();
        system.spawn("old-lanes", Box::new(move || drop(jobs)))?;

        // The node has changed its directory, so the plan of the first start is outdated.
        let mut reloader = reloader.for_another_loop();
        reloader.replan().map_err(|why| refusal(reloader.config(), why))?;
        let unopened = Unopened::with_ports(system, ports, &reloader)?;
        if place.further.is_none() {
            place = unopened.prepare_again(&regions, reloader.config())?;
        }
        Self::open(unopened, &regions, place, reloader)
    }

    /// A removed replica ends alone. Any other end stops all regions.
    pub fn ends_alone(&self) -> bool {
        self.event_loop.is_removed() && !self.regions.is_stopping()
    }

    /// Closes a removed replica, and deletes its files.
    pub fn delete(self) -> Result<(), ServerError> {
        let Self { event_loop, regions, place, .. } = self;
        drop(event_loop);
        log::info!("regions: deleting the files of a removed replica dir={:?}", place.dir);
        beachdb_node::clear_removed(&*regions.process.disk, &place.dir)?;
        if place.further.is_none() {
            regions.first_has_ended();
        }
        Ok(())
    }

    /// Runs the loop in this thread, until the node is drained or fails.
    pub fn run(mut self) -> Result<(), ServerError> {
        if self.regions.is_stopping() {
            // The signal came before this loop could receive it. The node has done nothing yet.
            return Ok(());
        }

        #[cfg(target_os = "linux")]
        beachdb_env::os::take_turns(true);
        let result = loop {
            match self.event_loop.step() {
                Ok(()) => {}
                Err(End::Reopen) => self = self.reopen()?,
                Err(End::Drained) => break Ok(()),
                Err(End::Failed(error)) => break Err(error),
            }
        };

        // A drain that takes too long is no reason to end the other regions.
        if self.ends_alone() {
            return self.delete();
        }
        let Self { event_loop, system, regions, exit_check, .. } = self;
        regions.stop();
        // A drop waits for the helper threads, and one may be stuck in the kernel or a resolver.
        // The end of the process stops them, which harms the data no more than a kill does.
        if system.ends_process() {
            std::mem::forget(event_loop);
        } else {
            let jobs = event_loop.jobs();
            drop(event_loop);
            // Without a new thread, this one waits.
            drop(system.spawn("old-lanes", Box::new(move || drop(jobs))));
        }
        result.map_err(|error| match error {
            ServerError::Region { .. } => error,
            _ => ServerError::Ended {
                advice: what_to_do(&error, exit_check),
                error: Box::new(error),
            },
        })
    }
}

/// Blocks until these ordered lanes have run their jobs. Drops all completions.
fn finish_jobs(jobs: &dyn Jobs, lanes: impl IntoIterator<Item = Lane>) {
    let last_jobs = lanes.into_iter().map(|lane| jobs.submit(lane, Box::new(|| Box::new(()))));
    let mut last_jobs: BTreeSet<_> = last_jobs.collect();

    let mut completions = Vec::new();
    while !last_jobs.is_empty() {
        jobs.wait(Duration::MAX);
        jobs.poll(&mut completions);
        for done in completions.drain(..) {
            last_jobs.remove(&done.id);
        }
    }
}

/// The advice that follows the error of a running node.
fn what_to_do(error: &ServerError, check: ExitCheck) -> String {
    let fatal = if let ServerError::Fatal(fatal) = error { Some(fatal) } else { None };
    if fatal.is_some_and(FatalError::is_lost_data_dir) {
        return "a node that starts on an empty directory has no data: put the original directory back first, or restore a checkpoint. A \
            member of a cluster can also return as a new member (beachctl doctor)"
            .to_owned();
    }
    if fatal.is_some_and(FatalError::is_disagreement) {
        return "the nodes disagree about which entries are committed, and a restart does not help. The disks of several nodes were wiped \
            or restored to an earlier state, or two processes run on copies of one directory. Each node may have the only copy of some \
            writes: erase nothing, and do not run beachd rejoin. Stop all nodes, and copy their data directories first. beachd recover \
            --force-new-cluster </dev/null shows what each node has, and changes nothing"
            .to_owned();
    }
    check.verdict()
}

/// Opens the data directory, or makes a new one.
fn open_node(
    system: &dyn System,
    config: &Config,
    budget: Budget<'_>,
    place: &Place,
    env: &Env,
) -> Result<Box<dyn Service>, OpenError> {
    let mut random = system.random();
    let (node_id, incarnation) = (NodeId(config.get(&settings::NODE_ID)), random.next_u64());
    let mut node = NodeConfig::new(&place.dir, &place.cluster_id, node_id, incarnation);
    node.root = place.further.map(|_| config.get(&settings::DATA_DIR));
    node.new_cluster = ClusterUid::drawn(random.next_u64());
    // The default must not prevent an upgrade from the first release, which has no compression.
    let is_chosen = config.settings.origin(settings::COMPRESSION.setting.name) != Origin::Default;
    if is_chosen {
        node.compression = config.get(&settings::COMPRESSION);
    }
    node.logins = config.get(&settings::AUTH);
    // A lower limit applies only to etcd's API.
    let txn_ops = config.settings.find(&settings::ETCD_MAX_TXN_OPS).unwrap_or(0);
    node.max_txn_ops = txn_ops.clamp(node.max_txn_ops, MAX_BATCH_OPS);
    budget.set_fixed_sizes(&mut node);
    budget.set_live_settings(&mut node);
    node.archiver_wait_ns = 4 * beachdb_archive::archiver::REPORT_NS;
    node.peer_address.clone_from(&place.advertised.peer);
    node.client_address.clone_from(&place.advertised.client);
    node.bootstrap = place.opening.bootstrap.clone();
    node.raft.heartbeat_ns = nanos(config.get(&settings::HEARTBEAT));
    node.raft.election_timeout_ns = nanos(config.get(&settings::ELECTION_TIMEOUT));
    node.raft.lease_drift_ppm = config.get(&settings::LEASE_READS).then_some(LEASE_DRIFT_PPM);
    let listens = !beachdb_base::planted!(FoundsWithoutListening);
    node.listen_ns = Some(if listens { place.opening.listen_ns } else { 0 });
    node.listed = place.opening.expectations.others().to_vec();
    node.watches_health = true;
    node.moves_leader = config.get(&settings::MOVE_LEADER);
    node.compresses_dense_tables = !is_chosen;
    node.name = config.settings.find(&settings::NODE_NAME).filter(|_| place.further.is_none());
    node.keeps_address = place.opening.keeps_address;
    node.has_etcd_flags = place.opening.is_etcd_member;
    system.open_node(node, env.clone())
}
