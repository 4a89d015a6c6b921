//! [`Readiness`]: prints the `ready` line, and logs why the node is not ready.

use super::context::Context;
use std::net::SocketAddr;

/// While the node is not ready, the reason is logged this often.
const EXPLAIN: u64 = 10_000_000_000;

/// What the loop has reported about the node's readiness.
pub(super) struct Readiness {
    listen: Option<SocketAddr>,
    http: Option<SocketAddr>,
    is_announced: bool,
}

impl Readiness {
    pub const fn new(listen: Option<SocketAddr>, http: Option<SocketAddr>) -> Self {
        Self { listen, http, is_announced: false }
    }

    /// Whether the node has ever been ready.
    pub const fn is_announced(&self) -> bool {
        self.is_announced
    }

    /// Prints the `ready` line once. While the node is not ready, logs the reason periodically.
    pub fn announce(&mut self, cx: &mut Context, is_draining: bool) {
        if !cx.service.node().is_ready() {
            return explain(cx, is_draining);
        }
        if cx.timers.not_ready_log.take().is_some() {
            // The sweep wakes the calls of etcd's API that have waited for a leader.
            cx.sweep_by(cx.now);
        }
        if std::mem::replace(&mut self.is_announced, true) {
            return;
        }

        let role = cx.service.node().role().name();
        let [listen, http] =
            [self.listen, self.http].map(|at| at.map_or("off".into(), |at| at.to_string()));
        if !cx.settings.prints_ready {
            return log::info!("regions: ready role={role} listen={listen}");
        }
        if let Some(advice) = cx.service.node().lockout_advice(cx.settings.tls.verifies_clients()) {
            log::warn!("start: this node requires logins, but cannot be managed reason={advice:?}");
        }
        if cx.settings.is_etcd_member {
            super::founding::remove_seed(cx);
        }
        cx.system.report_ready(format!(
            "beachd ready node={} role={role} listen={listen} http={http} data={}",
            cx.node_id(),
            cx.service.node().config().dir.display()
        ));
    }
}

fn explain(cx: &mut Context, is_draining: bool) {
    if is_draining {
        cx.timers.not_ready_log = None;
    } else if cx.timers.not_ready_log.is_none_or(|at| at <= cx.now) {
        // The reason includes why other nodes cannot be reached.
        cx.update_links();
        if cx.timers.not_ready_log.is_some()
            && let Err(reason) = cx.ready()
        {
            log::warn!("ready: not yet reason={reason:?}");
        }
        cx.timers.not_ready_log = Some(cx.now.plus(EXPLAIN));
    }
}
