//! Lets `beachctl` and `beachd health` find the node in a container that runs with etcd's flags.
//!
//! The first process of such a container is the node. Its command line has the addresses and the
//! certificates, so the node needs no writable file to publish them.

use crate::config::etcd_flags::{self, Invocation};
use crate::config::{Config, Given};
use beachdb_client::{Client, ClientOptions, TlsArgs};
use beachdb_env::os::OsDisk;
use beachdb_env::{Disk, OpenMode};
use std::error::Error;
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStringExt;

/// The client port of the container's node.
pub struct PodNode {
    endpoint: SocketAddr,
    /// A client shows the node's own certificate, which kubeadm issues for both purposes.
    tls: TlsArgs,
}

fn config_of_first_process(disk: &dyn Disk) -> Option<Config> {
    let mut line = vec![0; 64 << 10];
    let len =
        disk.open("/proc/1/cmdline".as_ref(), OpenMode::Read).ok()?.read_at(0, &mut line).ok()?;
    let words = line[..len].strip_suffix(&[0])?.split(|byte| *byte == 0);
    let words = words.map(|word| OsString::from_vec(word.into()));

    let Invocation::Run(line) = etcd_flags::translate(words, std::env::vars_os(), disk) else {
        return None;
    };
    if line.is_etcd { Given::read(line.words).ok()?.1.load(disk).ok() } else { None }
}

impl PodNode {
    /// Returns `None` outside such a container, or if the user names a node with this flag or
    /// this variable.
    #[must_use]
    pub fn find_unless(flag: &str, variable: &str) -> Option<Self> {
        let has_flag =
            std::env::args_os().any(|word| word.as_encoded_bytes().starts_with(flag.as_bytes()));
        if has_flag || std::env::var_os(variable).is_some() {
            return None;
        }

        let config = config_of_first_process(&OsDisk::new())?;
        let mut endpoint = config.addresses.first_for_clients();
        if endpoint.ip().is_unspecified() {
            endpoint.set_ip(Ipv4Addr::LOCALHOST.into());
        }

        let mut tls = TlsArgs::default();
        if !config.addresses.listen.is_empty()
            && let Some(port) = config.tls.client
        {
            tls.tls_ca = Some(port.client_ca.unwrap_or_else(|| port.identity.cert.clone()));
            (tls.tls_cert, tls.tls_key) = (Some(port.identity.cert), Some(port.identity.key));
        }
        Some(Self { endpoint, tls })
    }

    /// The defaults of `beachctl` for this node.
    pub fn variables(self) -> impl Iterator<Item = (&'static str, OsString)> {
        let TlsArgs { tls_ca, tls_cert, tls_key, .. } = self.tls;
        let files = [
            ("BEACHCTL_TLS_CA", tls_ca),
            ("BEACHCTL_TLS_CERT", tls_cert),
            ("BEACHCTL_TLS_KEY", tls_key),
        ];
        let files = files.into_iter().filter_map(|(name, path)| Some((name, path?.into())));
        files.chain([("BEACHCTL_ENDPOINTS", self.endpoint.to_string().into())])
    }

    /// Checks that the node answers. etcd's flags open no HTTP port by default.
    pub fn ping(self) -> Result<(), Box<dyn Error>> {
        let mut options = ClientOptions::new(&[self.endpoint.to_string()]);
        options.tls = self.tls.load()?;
        Client::with_options(options)?.ping()?;
        Ok(())
    }
}
