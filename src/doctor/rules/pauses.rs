//! The rule about a process or a machine that was paused.
//!
//! A pause prolongs whatever the node and its peers were timing, so it looks like a fault of the
//! disk or the network. The other rules ignore such measurements.

use super::network::is_resuming;
use crate::survey::{Answer, Survey, time};
use crate::{Finding, Level};

pub(super) fn stood_still(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let times = answer.stats.recent.as_ref()?.stood_still;
    if times == 0 {
        return None;
    }

    // A node that was paused during the first survey has no counters to compare.
    let has_grown =
        survey.seconds > 0.0 && answer.grown(|stats| Some(stats.tally.as_ref()?.stood_still)) > 0;
    let level = if has_grown || is_resuming(answer) { Level::Soon } else { Level::Note };

    let what = format!("node {node} was paused for half a second or more");
    let mut seen = format!("pauses in the last 15 minutes: {times}");
    if let Some(ms) = answer.resumed_ms() {
        seen = format!("{seen}; the last one ended {} ago", time(ms.saturating_mul(1_000_000)));
    }
    let todo = "check whether its process was stopped, or whether its machine was paused or migrated, swaps, or shares its processors with other \
         busy systems";
    Some(Finding::new("stood_still", level, &[node], what, seen, todo))
}
