//! The docs page of the table.

use super::TABLE;
use std::fmt::Write;

const HEAD: &str = "\
# Metrics

A node serves these metrics at `/metrics` on the HTTP port (`beachd --http`), in the text format of Prometheus. A dashboard and
alerts are in `scripts/deploy/`.

**This page is generated from `src/server/metrics/table.rs`.** Change that file, then run
`BEACH_BLESS=1 cargo test -p beachdb-server --lib metrics`.

Counters start at 0 when the process starts. Histograms have `_bucket`, `_sum`, and `_count`, and buckets from 10 µs to 10 s.
Labels are bounded by the numbers of members, levels, opcodes, and error codes.
";

/// `proto-spec/metrics.md`.
#[must_use]
pub fn page() -> String {
    let mut out = HEAD.to_owned();
    let mut group = "";
    for info in TABLE {
        if info.group != group {
            group = info.group;
            write!(
                out,
                "\n## {group}\n\n| name | type | unit | labels | meaning |\n|---|---|---|---|---|\n"
            )
            .expect("a String takes everything");
        }
        let name = info.full_name();
        let kind = info.kind.name();
        let unit = info.unit();
        let labels: Vec<String> = info.labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(out, "| `{name}` | {kind} | {unit} | {} | {} |", labels.join(", "), info.help)
            .expect("a String takes everything");
    }
    out
}
