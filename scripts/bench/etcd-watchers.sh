#!/usr/bin/env bash
# etcd-watchers.sh: measures the delivery of events and the memory of one beachd and one etcd, with the same Go client.
#
#   bash scripts/bench/etcd-watchers.sh
#
# Each server gets 100,000 keys with values of 100 bytes. Then 1,000 watchers on 10 connections watch one prefix, under which 16 writers put
# 2,000 keys. The servers alternate. The result has the medians, and the medians of the ratios within a round. It needs the Debian packages
# golang-go, golang-etcd-server-dev, and etcd-server, and it exits with 3 without them. Variables: BEACHD (target/release/beachd), ROUNDS (5),
# OUT (target/watchers).
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
cd "$ROOT"
help_if_asked "$@"
need go etcd "${BEACHD:=target/release/beachd}"
[ -d /usr/share/gocode/src/go.etcd.io/etcd ] || cannot_run "golang-etcd-server-dev is missing"
mkdir -p "${OUT:=target/watchers}"
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$OUT/watchers" loadgen/watchers/main.go
etcd --version | sed -n 1p
"$OUT/watchers" -beachd "$BEACHD" -dir "$OUT" -rounds "${ROUNDS:-5}"
