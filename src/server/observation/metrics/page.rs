//! The docs page of the table.

use std::fmt::Write;

const HEAD: &str = "\
# Metrics

A node serves these metrics at `/metrics` on the HTTP port (`beachd --http`) and on the client port, in the text format of
Prometheus. A dashboard and alerts are in `scripts/deploy/`. etcd's own alert rules read the metrics with etcd's names.

**This page is generated from `table.rs` and `etcd.rs` in `src/server/observation/metrics`.** Change these files, then run
`BEACH_BLESS=1 cargo test -p beachdb-server --lib metrics`.

Counters start at 0 when the process starts. Histograms have `_bucket`, `_sum`, and `_count`, and buckets from 10 µs to 10 s.
Labels are bounded by the numbers of members, levels, opcodes, methods, and error codes.
";

/// `proto-spec/metrics.md`.
#[must_use]
pub fn page() -> String {
    let mut out = HEAD.to_owned();
    let mut group = "";
    for info in super::rows() {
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
