//! What operators see of a running server: the log, metrics, and the flight recorder.

pub mod counters;
pub mod limit_hits;
mod log_outputs;
pub mod logging;
pub mod metrics;
pub mod recorder;
