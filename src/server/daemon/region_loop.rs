//! Builds and runs the event loop of one region: its ports, its node, its links to other nodes.

use crate::clients::rules::ClientRules;
use crate::daemon::last_look::LastLook;
use crate::daemon::preparation::refusal;
use crate::daemon::regions::Regions;
use crate::event_loop::{self, Context, EventLoop, Limits, LoopConfig, Ports, RegionHandle};
use crate::net::listeners::Endpoint;
use crate::net::tls_config::{Certificates, TlsConfig};
use crate::observation::recorder::{self, Dumper};
use crate::offline::etcd_import::Record;
use crate::offline::{etcd_dir, forced_start};
use crate::peers::{LISTEN_NS, Me, Peers};
use crate::settings::budget::Budget;
use crate::settings::config::{Addresses, Advertised, Config, Formation, settings};
use crate::settings::reload::Reloader;
use crate::{ServerError, nanos};
use beachdb_base::limits::{LEASE_DRIFT_PPM, MAX_BATCH_OPS};
use beachdb_base::{ClusterUid, NodeId, RegionId};
use beachdb_env::os::{self, LaneLimit};
use beachdb_env::{Disk, Env, Lane, Random};
use beachdb_node::{Bootstrap, EngineMachine, FatalError, Home, Node, NodeConfig, OpenError};
use beachdb_raft_log::RaftLog;
use mio::{Poll, Token, Waker};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook_mio::v1_0::Signals;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long a further region waits before it tries a port again that is in use.
const BIND_PAUSE: Duration = Duration::from_millis(200);
/// The log names such a port at the first attempt, and then once in this many.
const BIND_ATTEMPTS_PER_LINE: u64 = 50;
/// How often it tries a directory again that is locked, with the same pause.
const LOCK_RETRIES: u32 = 25;

/// The state of the process that all loops use.
pub(crate) struct Process {
    /// The open-file limit.
    pub descriptors: u64,
    /// Stdin was a terminal at the start.
    pub on_terminal: bool,
    /// The disk with the reserve file, which all regions share.
    pub disk: Arc<dyn Disk>,
    pub compactions: Arc<LaneLimit>,
    /// Whether the `ready` line is still to be printed by a further region, because the process has
    /// no first one.
    pub lacks_ready_line: AtomicBool,
}

/// The directory, the cluster, and the addresses of a region.
pub(crate) struct Place {
    /// `None`: the first region of the machine.
    pub further: Option<RegionId>,
    pub dir: PathBuf,
    pub cluster_id: String,
    pub advertised: Advertised,
    pub formation: Formation,
}

/// A loop that has its ports and its helper threads, but no node yet.
pub(crate) struct Unopened {
    poll: Poll,
    waker: Arc<Waker>,
    pub ports: Ports,
    signals: Signals,
    pub env: Env,
    pub certificates: Certificates,
    /// The fingerprint of the certificate files, taken before they were loaded.
    fingerprint: u64,
}

impl Unopened {
    /// Opens the ports, and reads the certificates. `signals` have been collected since the caller
    /// began.
    pub fn bind(
        process: &Process,
        reloader: &Reloader,
        at: &Addresses,
        signals: Signals,
    ) -> Result<Self, ServerError> {
        let poll = Poll::new()?;
        let ports = Ports::bind(&poll, at)?;
        let waker = Arc::new(Waker::new(poll.registry(), Token(event_loop::WAKE))?);
        let of_jobs = Arc::clone(&waker);
        let wake = Arc::new(move || {
            if let Err(e) = of_jobs.wake() {
                // The loop would sleep forever beside finished work. Abort instead, so that the
                // failure is visible.
                eprintln!("beachd: cannot wake the event loop: {e}");
                std::process::abort();
            }
        });
        let Env { clock, jobs, .. } = os::env_with_wake(wake);
        let env =
            Env { clock, disk: Arc::clone(&process.disk), jobs: process.compactions.apply(jobs) };
        // Start the thread for SIGHUP now. A failure to start it later would end a healthy process.
        env.jobs.submit(Lane::Settings, Box::new(|| Box::new(())));
        env.jobs.wait(Duration::MAX);
        env.jobs.poll(&mut Vec::new());
        let Config { tls, tls_options, .. } = reloader.config();
        let fingerprint = tls.fingerprint(&*env.disk, tls_options);
        let certificates = tls.load_with(&*env.disk, tls_options)?;
        Ok(Self { poll, waker, ports, signals, env, certificates, fingerprint })
    }

    /// Opens the node, and runs its loop until it is drained. `opened` is called when the loop
    /// takes over SIGTERM and SIGINT.
    pub fn run(
        self,
        regions: &Arc<Regions>,
        place: Place,
        reloader: Reloader,
        opened: &dyn Fn(),
    ) -> Result<(), ServerError> {
        let Self { poll, waker, ports, signals, env, certificates, fingerprint } = self;
        let config = &reloader.config().clone();
        let budget = Budget::new(config, regions.count());

        // 1. Recover the node. This may take long, and clients wait in the listen queue.
        let mut node = open_node(config, budget, &place, &env)?;
        if place.further.is_none() {
            etcd_dir::guard(&*env.disk, &place.dir);
            forced_start::record(&*env.disk, config).map_err(OpenError::from)?;
            let import =
                Record::read(&*env.disk, &place.dir).map_err(|why| refusal(config, why))?;
            if let Some(import) = import {
                node.set_seed_hash(import.hash);
            }
        }
        let last_look = LastLook::prepare(&*env.disk, &place.dir);
        node.set_settings(reloader.shown());
        if let Some(name) = config.node_name().filter(|_| place.further.is_none()) {
            node.set_name(name);
        }
        node.set_certificates(certificates.expiry());

        // 2. Set up the links. Their handshakes need the identity from the data directory.
        let me = Me {
            replica: node.replica(),
            cluster_uid: node.cluster(),
            cluster: place.cluster_id,
            peer_address: place.advertised.peer,
            client_address: place.advertised.client,
            features: node.config().features() | beachdb_proto::peer::FEATURE_REPORTS,
        };
        let random = Box::new(os::OsRandom::new());
        let registry = poll.registry().try_clone()?;
        let mut peers = Peers::new(me, ports.peer, registry, Arc::clone(&env.jobs), random);
        peers.set_tls(certificates.peer);
        let is_etcd_member = config.has_etcd_flags() && place.further.is_none();
        if is_etcd_member {
            peers.set_derived_number();
        }
        if let Formation::Together(members) = place.formation {
            peers.set_list(members);
        }

        let process = &regions.process;
        let limits = Limits::new(config, regions.count(), process.descriptors);
        node.set_max_open_tables(limits.open_tables);

        // 3. Take over the stop signals before `opened` disarms their handlers, so that none is
        //    lost. From now on, they start a drain.
        signals.add_signal(SIGTERM)?;
        signals.add_signal(SIGINT)?;
        opened();
        if regions.is_stopping() {
            // The signal came before this loop could receive it. The node has done nothing yet.
            return Ok(());
        }

        // 4. Build the loop, and run it until the node is drained or fails.
        let dumper = Dumper {
            replica: node.replica(),
            dir: place.dir.clone(),
            events: node.trace().reader(),
            clock: Arc::clone(&env.clock),
        };
        recorder::write_on_panic(dumper.clone());
        let prints_ready =
            place.further.is_none() || process.lacks_ready_line.swap(false, Ordering::SeqCst);
        let disk = Arc::clone(&env.disk);
        let tls = TlsConfig::new(config.tls.clone(), Arc::clone(&disk), certificates.client);
        let settings = LoopConfig {
            node_id: config.get(&settings::NODE_ID),
            reloader: Some(reloader),
            data_dir: place.dir.display().to_string(),
            prints_ready,
            on_terminal: process.on_terminal,
            tls: tls.polling(config.tls_options.clone(), fingerprint),
            io_uring: config.get(&settings::IO_URING),
            is_etcd_member,
            rules: ClientRules::of(config),
        };
        regions.subscribe(&waker);
        let region = Some(RegionHandle::new(Arc::clone(regions), place.further));
        let cx = Context::new(poll, env, Box::new(node), peers, settings, limits);
        let mut event_loop =
            EventLoop::new(cx, ports.listener, ports.http, signals, dumper, region)?;
        #[cfg(target_os = "linux")]
        os::take_turns(true);
        let result = event_loop.run();

        // 5. A removed replica ends alone. Any other end stops all regions.
        if event_loop.is_removed() && !regions.is_stopping() {
            // A drain that takes too long is no reason to end the other regions.
            drop(event_loop);
            log::info!("regions: deleting the files of a removed replica dir={:?}", place.dir);
            return Ok(beachdb_node::clear_removed(&*disk, &place.dir)?);
        }
        regions.stop();
        // A drop would wait for the helper threads. One may run a long compaction whose result is
        // no longer needed, or be stuck in the kernel or a resolver. The end of the process stops
        // them, which harms the data no more than a kill does.
        std::mem::forget(event_loop);
        result.map_err(|error| match error {
            ServerError::Region { .. } => error,
            _ => {
                ServerError::Ended { advice: what_to_do(&error, last_look), error: Box::new(error) }
            }
        })
    }
}

/// The advice that follows the error of a running node.
fn what_to_do(error: &ServerError, look: LastLook) -> String {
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
    look.words()
}

/// Runs the replica in `DATA/regions/n`, if there is one. Another loop's job has created the
/// directory, and may hold its lock a moment longer.
pub(crate) fn run_when_unlocked(
    regions: &Arc<Regions>,
    region: RegionId,
    reloader: &Reloader,
) -> Result<(), ServerError> {
    for _ in 0..LOCK_RETRIES {
        match run_further(regions, region, reloader.for_another_loop()) {
            Err(ServerError::Open(OpenError::Locked { .. })) => os::pause(BIND_PAUSE),
            result => return result,
        }
    }
    run_further(regions, region, reloader.for_another_loop())
}

fn run_further(
    regions: &Arc<Regions>,
    region: RegionId,
    reloader: Reloader,
) -> Result<(), ServerError> {
    let config = reloader.config();
    let dir = beachdb_node::region_dir(&config.get(&settings::DATA_DIR), region);
    let Home::Replica(identity) = Home::read(&*reloader.disk(), &dir).map_err(OpenError::from)?
    else {
        return Ok(());
    };
    let first =
        first_region(&config.get(&settings::CLUSTER_ID), region.first_name(&identity.cluster_id));
    let moved = |address: SocketAddr| {
        let port =
            first.port_of(region, address.port()).ok_or(ServerError::NoPort { region, address })?;
        Ok::<_, ServerError>(SocketAddr::new(address.ip(), port))
    };
    let all_moved = |all: &[SocketAddr]| all.iter().copied().map(moved).collect::<Result<_, _>>();
    let Addresses { listen, peer, http, listen_urls, is_dual_stack, .. } = &regions.first_ports;
    let urls = listen_urls.iter().filter_map(|url| Some((url.tcp()?, url.security)));
    let urls = urls.map(|(at, security)| moved(at).map(|at| Endpoint::of_tcp(at, security)));
    let at = Addresses {
        listen: all_moved(listen)?,
        peer: all_moved(peer)?,
        http: all_moved(http)?,
        is_dual_stack: *is_dual_stack,
        listen_urls: urls.collect::<Result<_, _>>()?,
        http_urls: Vec::new(),
    };
    let Some(unopened) = bind_patiently(regions, &reloader, &at)? else { return Ok(()) };
    let moved = |address: &str| first.address_of(region, address).unwrap_or_default();
    let Advertised { client, peer } = &regions.first_advertised;
    let advertised = Advertised { client: moved(client), peer: moved(peer) };
    log::info!("regions: starting listen={} dir={dir:?}", at.first_for_clients());
    let place = Place {
        further: Some(region),
        dir,
        cluster_id: identity.cluster_id,
        advertised,
        formation: Formation::Join,
    };
    unopened.run(regions, place, reloader, &|| {})
}

/// The region that the configured cluster name denotes, if region 1 has the name `first_name`.
fn first_region(configured: &str, first_name: &str) -> RegionId {
    let number = configured.strip_prefix(first_name).and_then(|rest| rest.strip_prefix('.'));
    let region = number.and_then(|number| number.parse().ok()).map(RegionId);
    region.filter(|region| region.is_valid()).unwrap_or(RegionId::FIRST)
}

/// Binds the ports of a region, and retries while one is in use, because the split is already
/// committed. Returns `None` if the process stops first.
fn bind_patiently(
    regions: &Regions,
    reloader: &Reloader,
    at: &Addresses,
) -> Result<Option<Unopened>, ServerError> {
    for attempt in (0..).take_while(|_| !regions.is_stopping()) {
        match Unopened::bind(&regions.process, reloader, at, Signals::new([SIGHUP, SIGUSR1])?) {
            Err(ServerError::Bind { address, source, .. })
                if source.kind() == io::ErrorKind::AddrInUse =>
            {
                if attempt % BIND_ATTEMPTS_PER_LINE == 0 {
                    log::error!(
                        "regions: a port is in use, this replica starts as soon as it is free address={address}"
                    );
                }
                os::pause(BIND_PAUSE);
            }
            bound => return bound.map(Some),
        }
    }
    Ok(None)
}

/// Opens the data directory, or makes a new one.
fn open_node(
    config: &Config,
    budget: Budget<'_>,
    place: &Place,
    env: &Env,
) -> Result<Node<RaftLog, EngineMachine>, OpenError> {
    let incarnation = os::OsRandom::new().next_u64();
    let node_id = NodeId(config.get(&settings::NODE_ID));
    let mut node = NodeConfig::new(&place.dir, &place.cluster_id, node_id, incarnation);
    node.root = place.further.map(|_| config.get(&settings::DATA_DIR));
    node.new_cluster = ClusterUid::drawn(os::OsRandom::new().next_u64());
    node.compression = config.get(&settings::COMPRESSION);
    node.logins = config.get(&settings::AUTH);
    // A lower limit applies only to etcd's API.
    let txn_ops = config.values().find(&settings::ETCD_MAX_TXN_OPS).unwrap_or(0);
    node.max_txn_ops = txn_ops.clamp(node.max_txn_ops, MAX_BATCH_OPS);
    node.boot_id = os::boot_id();
    node.segment_bytes = budget.segment_bytes();
    let tuning = budget.tuning();
    node.reserve_bytes = tuning.reserve_bytes;
    node.memtable_bytes = tuning.memtable_bytes;
    node.request_memory = tuning.request_memory;
    node.snapshot_rate = tuning.snapshot_rate;
    node.idle_timeout_ms = tuning.idle_timeout_ms;
    node.cache_bytes = tuning.cache_bytes;
    node.history_ns = tuning.history_ns;
    node.peer_address.clone_from(&place.advertised.peer);
    node.client_address.clone_from(&place.advertised.client);
    node.bootstrap = match &place.formation {
        // An existing cluster may know this address, so the node listens before it founds one.
        Formation::Alone if config.has_peer_address() => {
            Bootstrap::Initial([(node_id, place.advertised.peer.clone())].into())
        }
        Formation::Alone => Bootstrap::Alone,
        Formation::Together(members) => Bootstrap::Initial(members.clone()),
        Formation::Join => Bootstrap::Join,
    };
    node.raft.heartbeat_ns = nanos(config.get(&settings::HEARTBEAT));
    node.raft.election_timeout_ns = nanos(config.get(&settings::ELECTION_TIMEOUT));
    node.raft.lease_drift_ppm = config.get(&settings::LEASE_READS).then_some(LEASE_DRIFT_PPM);

    // With a list of several nodes, all of them would have to lose their disks at once.
    let listen_ns = match place.formation {
        Formation::Alone => LISTEN_NS,
        _ => LISTEN_NS.min(node.raft.election_timeout_ns * 3 / 2),
    };
    let mut node = Node::open(node, env.clone())?;
    node.listen_for_claims(listen_ns);
    node.watch_health(config.get(&settings::MOVE_LEADER));
    if config.guesses_peer_address() {
        node.keep_published_address();
    }
    Ok(node)
}
