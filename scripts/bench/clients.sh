#!/usr/bin/env bash
# clients.sh: compares the async client with etcd-client, with 64 tasks on the same three nodes.
#
#   cargo build --release && bash scripts/bench/clients.sh
#
# It builds loadgen/clients, which needs protoc (Debian: protobuf-compiler).
# Variables: ROUNDS (5), SECONDS_EACH (3), BIN (target/release), OUT (target/bench-clients).
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
need cargo protoc

cargo build --locked --release --manifest-path loadgen/clients/Cargo.toml --target-dir target/clients
make_work_dir "${OUT:=target/bench-clients}"
start_cluster beachd 3 "$OUT" "$WORK_DIR" "${BIN:-target/release}/beachd"
target/clients/release/beach-clients "$ENDPOINTS" "${ROUNDS:-5}" "${SECONDS_EACH:-3}"
