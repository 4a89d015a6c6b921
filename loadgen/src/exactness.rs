//! Measures the accuracy of the load generator itself: the delay of its requests, and the latency
//! that it adds to a bare loop.
//!
//! A request of an open loop is sent when its timer fires (`timerfd`, [`crate::clock::Timer`]). The
//! delay is the time that the kernel needs to wake the thread, and the time for the thread's
//! remaining work. It is longest if the processor was asleep. With `--spin` the thread never
//! sleeps. The report of every open loop contains the delays of its run as `pacing`. Here they are
//! measured against an echo server, on a machine that is otherwise almost idle.

use crate::clock;
use crate::driver::Pace;
use crate::ideal::SyncMode;
use crate::ideal_run::{ProbeOptions, drive, with_ideal, workload};
use crate::schedule::Arrivals;
use crate::stats::Percentiles;
use crate::target::{Beachd, Decoded, Protocol};
use crate::workload::OpKind;
use hdrhistogram::Histogram;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use serde::Serialize;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

/// Rates at which the delay is measured, in operations per second.
const PACING_RATES: [f64; 3] = [100.0, 1_000.0, 10_000.0];
/// Number of rounds in which the bare loop and the load generator alternate.
const OVERHEAD_ROUNDS: u32 = 11;

/// The delay of requests in an open loop, against an echo server.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct PacingProbe {
    /// Whether the sender never slept.
    pub spin: bool,
    /// Operations per second.
    pub rate: f64,
    /// The time from the scheduled to the actual send time.
    pub error: Percentiles,
}

/// Latencies of single requests against an echo server.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct OverheadProbe {
    /// Measured by a loop of only write and read, on one connection.
    pub blocking: Percentiles,
    /// Measured by a loop of only write, epoll, and read, which could serve many connections.
    pub epoll: Percentiles,
    /// Measured by the load generator.
    pub driver: Percentiles,
    /// Measured by the load generator with `--spin`.
    pub spin: Percentiles,
    /// The load generator's median divided by that of the loop of write and read; the median over
    /// the rounds.
    pub ratio: f64,
    /// The same for the loop with epoll, which works like the load generator.
    pub epoll_ratio: f64,
}

/// Measures the delay of requests at several rates.
pub fn probe_pacing(options: &ProbeOptions) -> Result<Vec<PacingProbe>, String> {
    println!("\n{:<14}{:>10}{:>10}{:>10}   send delay, us", "op/s", "p50", "p99", "max");
    let mut rows = Vec::new();
    for (spin, rate) in [false, true].into_iter().flat_map(|spin| PACING_RATES.map(|r| (spin, r))) {
        let pace = Pace::Open { rate, arrivals: Arrivals::Constant };
        let (recorder, _) = with_ideal(options, SyncMode::None, 0, 0, |address| {
            drive(options, address, (16, 1), (pace, spin), options.duration)
        })?;
        let error = Percentiles::of(recorder.pacing_errors());
        let name = format!("{rate}{}", if spin { " --spin" } else { "" });
        println!("{name:<14}{:>10.1}{:>10.1}{:>10.1}", error.p50_us, error.p99_us, error.max_us);
        rows.push(PacingProbe { spin, rate, error });
    }
    Ok(rows)
}

/// Measures the added latency. All loops take turns, because the speed of the machine varies.
pub fn probe_overhead(options: &ProbeOptions) -> Result<OverheadProbe, String> {
    let mut all = [(); 4].map(|()| crate::latency::histogram());
    let mut ratios = [Vec::new(), Vec::new()];
    let each = options.duration / OVERHEAD_ROUNDS;
    with_ideal(options, SyncMode::None, 0, 0, |address| {
        for _ in 0..OVERHEAD_ROUNDS {
            let bare = |polls| {
                bare_loop(options, address, each, polls).map_err(|e| format!("bare loop: {e}"))
            };
            let driver = |spin| {
                let (recorder, _) = drive(options, address, (1, 1), (Pace::Closed, spin), each)?;
                Ok::<_, String>(recorder.latencies(OpKind::Put).clone())
            };
            let round = [bare(false)?, bare(true)?, driver(false)?, driver(true)?];
            let [blocking, epoll, driver, _] = round.each_ref().map(|by| by.value_at_quantile(0.5));
            for (ratios, bare) in ratios.iter_mut().zip([blocking, epoll]) {
                ratios.push(driver as f64 / bare.max(1) as f64);
            }
            for (all, by) in all.iter_mut().zip(&round) {
                all.add(by).expect("histograms of the same bounds");
            }
        }
        Ok(())
    })?;
    let [ratio, epoll_ratio] = ratios.map(|mut ratios| {
        ratios.sort_unstable_by(f64::total_cmp);
        (ratios[ratios.len() / 2] * 1e3).round() / 1e3
    });
    let [blocking, epoll, driver, spin] = all.map(|latencies| Percentiles::of(&latencies));
    println!("\n{:<14}{:>10}{:>10}   latency of an echo, us", "client", "p50", "p99");
    for (by, latency) in [
        ("write, read", blocking),
        ("with epoll", epoll),
        ("beach-loadgen", driver),
        ("  with --spin", spin),
    ] {
        println!("{by:<14}{:>10.1}{:>10.1}", latency.p50_us, latency.p99_us);
    }
    println!(
        "beach-loadgen takes {ratio} times as long as write, read, and {epoll_ratio} times as long as with epoll \
         (medians of {OVERHEAD_ROUNDS} rounds)"
    );
    Ok(OverheadProbe { blocking, epoll, driver, spin, ratio, epoll_ratio })
}

/// The minimal client: writes a request, optionally waits for an event, and reads the reply.
fn bare_loop(
    options: &ProbeOptions,
    address: SocketAddr,
    duration: Duration,
    polls: bool,
) -> Result<Histogram<u64>, String> {
    let mut latencies = crate::latency::histogram();
    let fail = |e: io::Error| e.to_string();
    let mut stream = TcpStream::connect(address).map_err(fail)?;
    stream.set_nodelay(true).map_err(fail)?;
    let mut poll = Poll::new().map_err(fail)?;
    let mut events = Events::with_capacity(8);
    poll.registry()
        .register(&mut SourceFd(&stream.as_raw_fd()), Token(0), Interest::READABLE)
        .map_err(fail)?;
    let mut workload = workload(options)?;
    let mut protocol = Beachd::new(10_000);
    let mut request = Vec::new();
    let mut reply = [0; 256];
    let begin = clock::now();
    loop {
        let start = clock::now();
        if start - begin > duration.as_nanos() as u64 {
            return Ok(latencies);
        }
        request.clear();
        protocol.encode(&workload.next_op(), 1, &mut workload, &mut request);
        stream.write_all(&request).map_err(fail)?;
        let mut have = 0;
        while protocol.decode(&reply[..have], &mut request)? == Decoded::Incomplete {
            if polls {
                poll.poll(&mut events, None).map_err(fail)?;
            }
            match stream.read(&mut reply[have..]).map_err(fail)? {
                0 => return Err("the echo server closed the connection".into()),
                n => have += n,
            }
        }
        latencies.saturating_record(clock::now() - start);
    }
}
