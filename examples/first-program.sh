#!/usr/bin/env bash
# first-program.sh: runs the Python and Go programs of docs/first-program.md against a new beachd.
#
#   bash examples/first-program.sh
#
# It checks that the page shows the code of both programs, and that each one prints the page's output. It needs the Debian packages
# python3-etcd3gw, golang-go, and golang-etcd-server-dev, and it exits with 3 without them. Variable: BEACHD (target/release/beachd).
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../scripts/lib/launch.sh
. "$(dirname "$0")/../scripts/lib/launch.sh"
help_if_asked "$@"
cd "$ROOT"
need go /usr/bin/python3
/usr/bin/python3 -c 'import etcd3gw' 2> /dev/null || cannot_run "the package python3-etcd3gw is missing"
[ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || cannot_run "the package golang-etcd-server-dev is missing"

PAGE=docs/first-program.md
block() { # LANGUAGE: prints the page's code block in this language
  awk -v fence='```' -v language="$1" '$0 == fence { on = 0 } on; $0 == fence language { on = 1 }' $PAGE
}
same_as_page() { # LANGUAGE FILE
  block "$1" | diff - "$2" || fail_with_logs "$2 differs from the $1 block of $PAGE"
}
same_as_page python examples/first_program.py
same_as_page go examples/go/main.go

make_work_dir target
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$WORK_DIR/first-program" ./examples/go
start_beachd "$WORK_DIR/beachd.log" "$WORK_DIR/data" "${BEACHD:-target/release/beachd}" --http off
endpoint=$(address_in "$WORK_DIR/beachd.log" listen)

export no_proxy=127.0.0.1
/usr/bin/python3 examples/first_program.py "$endpoint" > "$WORK_DIR/python.out"
same_as_page text "$WORK_DIR/python.out"
"$WORK_DIR/first-program" "$endpoint" > "$WORK_DIR/go.out"
same_as_page text "$WORK_DIR/go.out"
say "both programs and their output match $PAGE"
