//! The warnings about valid settings that both the start and `check-config` print.

use super::sizes::LEAST_MEMORY;
use super::{Config, exposure, settings};
use beachdb_base::units::show_bytes;
use beachdb_node::Logins;

/// Each warning is a line of the log.
pub(crate) fn of(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    let sizes = &config.sizes;
    if let Some(memory) = sizes.resources.memory.filter(|bytes| *bytes < sizes.memory_bytes()) {
        warnings.push(format!(
            "start: the settings allow more memory than is available, lower --memtable-size, --cache, or --request-memory, or give the \
             node more memory memory={} needed={} memtables={} cache={} requests={} changes={}",
            show_bytes(memory),
            show_bytes(sizes.memory_bytes().max(LEAST_MEMORY)),
            show_bytes(sizes.memtables_bytes()),
            show_bytes(sizes.cache),
            show_bytes(sizes.requests),
            show_bytes(sizes.changes)
        ));
    }

    let auth = config.get(&settings::AUTH);
    if auth == Logins::Off {
        let warning = "start: authentication is off on this node regardless of the cluster's setting, every client has full access auth=off";
        warnings.push(warning.to_owned());
    }
    let open = exposure::open_ports(auth, &config.tls, &config.addresses);
    for (port, at, what) in open {
        warnings.push(match config.has_etcd_flags {
            true => format!(
                "start: a port accepts connections without authentication, use https with a trusted CA port={port} at={at}"
            ),
            false => format!(
                "start: a port accepts connections without authentication, because of --insecure port={port} at={at} what_helps={what:?}"
            ),
        });
    }
    warnings
}
