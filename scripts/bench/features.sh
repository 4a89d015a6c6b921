#!/usr/bin/env bash
# features.sh: times each feature through each interface, beside etcd and Valkey (loadgen/features).
#
#   bash scripts/install.sh --root target/installed
#   PATH=$(bash scripts/bench/peers.sh):$PATH B=target/installed/bin bash scripts/bench/features.sh
#
# Arguments, which may be combined:
#   TEXT…                    measures only the features whose names contain one of these texts
#   --rounds 5               prints medians of five rounds, in which the systems alternate
#   --systems beachd,etcd    measures only these of beachd, db, etcd, and valkey
#
# Each row runs with seeded random inputs at two sizes, ten times apart. A round takes about six
# minutes. The table has the worst rows first, and shows the larger size:
#   CPU       the servers' time; for beachctl, the Rust clients, and Db, also the client's
#   Syncs     the cache flushes of the whole disk, so keep other programs idle
#   Growth    the CPU time, divided by ten times that at the smaller size; 1 is linear
#   ÷ etcd    BeachDB's time divided by etcd's, through its closest interface; ÷ Valkey is similar
#
# The rows with data beyond memory need a memory cgroup. The script needs Linux, openssl, and protoc
# (Debian: protobuf-compiler).
# Variables: B (target/release), OUT (target/features), which gets the data and table.md.
set -euo pipefail
. "$(dirname "$0")/../lib/cgroup.sh"
cd "$ROOT"
help_if_asked "$@"

: "${B:=target/release}" "${OUT:=target/features}"
need cargo protoc openssl "$B/beachd"
cargo build --locked --release --manifest-path loadgen/features/Cargo.toml --target-dir target/features-build

make_work_dir "$OUT"
bash scripts/certs.sh "$WORK_DIR/certs" > /dev/null
flags=(--programs "$(realpath "$B")" --dir "$WORK_DIR" --certs "$WORK_DIR/certs")
if make_cgroup $((128 << 20)); then
  flags+=(--cgroup "${CGROUPS[0]}")
else
  say "this machine permits no memory cgroup, so the rows with data beyond memory are left out"
fi
target/features-build/release/beach-features "${flags[@]}" "$@" | tee "$OUT/table.md"
