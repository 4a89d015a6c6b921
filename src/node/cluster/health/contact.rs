//! [`Contact`]: the pulses of one other member, and the round trips that they show.
//!
//! Each pulse echoes the time of the last one in the other direction. The round trip includes the
//! queues and the event loops of both nodes, as that of a request does.

use super::samples::Samples;
use crate::TcpQuality;
use beachdb_base::Nanos;
use beachdb_proto::Pulse;
use beachdb_proto::documents::PeerHealth;

/// The number of round trips that are kept, one for each pulse that this node sends.
const SAMPLES: usize = 8;
/// Each percent of lost packets counts as this distance, because it stalls the link.
const LOSS_PERCENT_NS: u64 = 20_000_000;

/// What this node knows of one other member.
#[derive(Debug, Default)]
pub(super) struct Contact {
    last: Option<Pulse>,
    /// When its last pulse arrived. At first, the contact's start.
    heard_at: Nanos,
    /// When its last pulse was sent on its own link, and when that pulse arrived.
    to_echo: (Nanos, Nanos),
    /// The send time of the last pulse that the member has echoed; initially, the creation time.
    echoed: Nanos,
    /// The last round trip, and the longest one since the last sample.
    round_trip_ns: u64,
    longest_ns: u64,
    /// The shortest round trip so far.
    pub shortest_ns: Option<u64>,
    round_trips: Samples<SAMPLES>,
    /// The same, but an overdue echo counts with the time that it is late.
    delays: Samples<SAMPLES>,
    pub tcp: TcpQuality,
    /// Part of a large frame from it has arrived since this node's last pulse.
    pub is_sending: bool,
}

impl Contact {
    pub fn new(now: Nanos) -> Self {
        Self { to_echo: (Nanos::ZERO, now), heard_at: now, echoed: now, ..Self::default() }
    }

    /// Records a pulse. A returned pulse has arrived on the link that this node dialed, so it
    /// measures no round trip.
    pub fn take(&mut self, now: Nanos, pulse: Pulse, is_returned: bool) {
        self.last = Some(pulse);
        self.heard_at = now;
        if is_returned {
            return;
        }

        // After a restart, the echo may come from the clock of the earlier process.
        self.to_echo = (pulse.sent_at, now);
        if self.echoed < pulse.echo && pulse.echo <= now {
            self.echoed = pulse.echo;
            self.round_trip_ns = now.since(pulse.echo).saturating_sub(pulse.held_ns);
            self.longest_ns = self.longest_ns.max(self.round_trip_ns);
            self.shortest_ns = Some(self.shortest_ns.unwrap_or(u64::MAX).min(self.round_trip_ns));
        }
    }

    /// Completes this node's pulse with the fields that concern this member.
    pub const fn address(&mut self, pulse: Pulse) -> Pulse {
        let is_receiving = std::mem::replace(&mut self.is_sending, false);
        let (echo, arrived_at) = self.to_echo;
        Pulse { echo, held_ns: pulse.sent_at.since(arrived_at), is_receiving, ..pulse }
    }

    /// Its last pulse, unless that is older than `age_ns`.
    pub fn pulse(&self, now: Nanos, age_ns: u64) -> Option<&Pulse> {
        if self.silent_ns(now) < age_ns { self.last.as_ref() } else { None }
    }

    pub const fn silent_ns(&self, now: Nanos) -> u64 {
        now.since(self.heard_at)
    }

    /// The time since messages were last known to pass in both directions.
    pub const fn unanswered_ns(&self, now: Nanos) -> u64 {
        now.since(self.echoed)
    }

    /// Records the round trips of the last period.
    pub fn sample(&mut self, now: Nanos, period_ns: u64, max_ns: u64) {
        let round_trip_ns = std::mem::take(&mut self.longest_ns).max(self.round_trip_ns);
        let overdue_ns = self.unanswered_ns(now).saturating_sub(2 * period_ns);
        self.round_trips.push(round_trip_ns.min(max_ns));
        self.delays.push(round_trip_ns.max(overdue_ns).min(max_ns));
    }

    /// The cost of this link.
    pub fn distance_ns(&self) -> u64 {
        self.delay_ns() + self.tcp.loss_percent * LOSS_PERCENT_NS
    }

    /// The distance, if even a few lost packets are typical of this link.
    pub fn suspected_distance_ns(&self) -> u64 {
        self.delay_ns() + self.tcp.suspected_loss_percent * LOSS_PERCENT_NS
    }

    /// A varying delay may come from a busy node instead of the network. It therefore counts fully
    /// only up to the round trip that TCP has measured.
    fn delay_ns(&self) -> u64 {
        let steady_ns = self.delays.min() + self.delays.mean() / 4;
        let network_ns = self.delays.mean().min(self.tcp.round_trip_us * 1_000);
        steady_ns.max(network_ns)
    }

    /// The mean time that messages lose in queues and retransmissions.
    pub fn jitter_ns(&self) -> u64 {
        self.round_trips.mean() - self.round_trips.min()
    }

    pub fn status(&self, node: u64, now: Nanos) -> PeerHealth {
        PeerHealth {
            node,
            unanswered_ms: self.unanswered_ns(now) / 1_000_000,
            round_trip_us: self.round_trips.mean() / 1_000,
            tcp_round_trip_us: self.tcp.round_trip_us,
            loss_percent: self.tcp.loss_percent,
        }
    }
}
