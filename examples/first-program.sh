#!/usr/bin/env bash
# first-program.sh: runs the programs of docs/first-program.md against a new beachd.
#
#   bash examples/first-program.sh
#
# It checks that the manual shows the first two programs' code, and that each program prints the page's output. It needs
# the Debian packages python3-etcd3gw, golang-go, and golang-etcd-server-dev, and it exits with 3 without them.
#
# Variables, with their defaults:
#   BEACHD        target/release/beachd          beachctl must be in the same directory
#   RUST_EXAMPLE  target/debug/examples/secure   `cargo test --no-run` or `cargo build --example secure` builds it
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../scripts/lib/launch.sh
. "$(dirname "$0")/../scripts/lib/launch.sh"
help_if_asked "$@"
cd "$ROOT"
beachd=$(realpath -m "${BEACHD:-target/release/beachd}")
rust_example=$(realpath -m "${RUST_EXAMPLE:-target/debug/examples/secure}")
PATH=${beachd%/*}:$PATH
need go /usr/bin/python3 "$beachd" beachctl "$rust_example"
/usr/bin/python3 -c 'import etcd3gw' 2> /dev/null || cannot_run "the package python3-etcd3gw is missing"
[ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || cannot_run "the package golang-etcd-server-dev is missing"

PAGE=$ROOT/docs/first-program.md
block() { # LANGUAGE NUMBER: prints the page's NUMBER-th code block in this language, without the indentation of a list
  awk -v fence='```' -v language="$1" -v number="$2" '
    $1 == fence { column = 0 }
    column { print substr($0, column) }
    $1 == fence language && ++seen == number { column = index($0, fence) }' "$PAGE"
}
same_as_page() { # LANGUAGE NUMBER FILE
  block "$1" "$2" | diff - "$3" || fail_with_logs "$3 differs from $1 block $2 of $PAGE"
}
prints_block() { # NUMBER COMMAND…: runs the command against the node, and compares its output with this text block
  timeout 60 "${@:2}" "$endpoint" > output || fail_with_logs "${*:2} failed"
  block text "$1" | diff - output || fail_with_logs "${*:2} does not print text block $1 of $PAGE"
}
same_as_page python 1 examples/first_program.py
same_as_page go 1 examples/go/main.go

make_work_dir target
export GOPATH=/usr/share/gocode GO111MODULE=off no_proxy=127.0.0.1
go build -o "$WORK_DIR/first-program" ./examples/go
go build -o "$WORK_DIR/secure" ./examples/go/secure
cd "$WORK_DIR"

start_beachd beachd.log data "$beachd" --http off
endpoint=$(address_in beachd.log listen)
prints_block 1 /usr/bin/python3 "$ROOT/examples/first_program.py"
prints_block 1 ./first-program
stop_all

beachctl cert certs localhost,127.0.0.1 > /dev/null
start_beachd beachd.log secure-data "$beachd" --http off --tls-cert certs/localhost.pem --tls-key certs/localhost.key
endpoint=$(address_in beachd.log listen)
create_users=$(sed -n '/^## Users$/,$p' "$ROOT/docs/security.md" | PAGE=- block sh 1)
BEACHCTL_ENDPOINTS=$endpoint BEACHCTL_TLS_CA=certs/ca.pem bash -ec "$create_users" > /dev/null
prints_block 2 /usr/bin/python3 "$ROOT/examples/secure.py"
prints_block 2 ./secure
prints_block 2 "$rust_example"
say "all programs and their output match the manual"
