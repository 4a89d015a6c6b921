#!/usr/bin/env bash
# kube-storage.sh: runs the storage tests of Kubernetes against beachd.
#
#   bash scripts/compat/kube-storage.sh [FLAG…]    the flags are those of Go's tests, such as -test.run Watch
#
# The first run unpacks Go and the sources from Debian sid, and builds the tests for several minutes. It installs nothing.
# Only etcd's package `embed` is replaced (tests/etcd/storage). Use an idle machine, because TestCompact depends on timing.
# Variables: STORE (target/release/beachd, or etcd as a control), OUT (target/kube-storage).
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
help_if_asked "$@"
STORE=$(realpath -m "${STORE:-$ROOT/target/release/beachd}") OUT=$(realpath -m "${OUT:-$ROOT/target/kube-storage}")
need "$STORE" apt-get ip
isolated=(unshare --map-root-user --net --mount --pid --kill-child --mount-proc)
"${isolated[@]}" true || cannot_run "user namespaces are required"

GO=1.27
export STORE GOROOT=$OUT/root/usr/lib/go-$GO GOPATH=$OUT/root/usr/share/gocode GOCACHE=$OUT/gocache
export GO111MODULE=off GOTOOLCHAIN=local CGO_ENABLED=0
if [ ! -e "$OUT/root/complete" ]; then
  rm -rf "$OUT/root"
  packages="golang-$GO-go golang-$GO-src $(cat "$ROOT/tests/etcd/storage/packages.txt")"
  bash "$ROOT/scripts/lib/debian-unpack.sh" sid "$packages" "$OUT/root"
  rm "$GOPATH"/src/go.etcd.io/etcd/server/embed/*.go
  touch "$OUT/root/complete"
fi
cp "$ROOT/tests/etcd/storage/embed.go" "$GOPATH/src/go.etcd.io/etcd/server/embed/"
install -D -m 644 -t "$GOPATH/src/beachdb/rig" "$ROOT/tools/rig/server.go"
mkdir -p "$OUT/tests/tmp"
cd "$GOPATH/src/k8s.io/apiserver"

count() { grep -ac "^--- $1" "$test.log" || true; }
racy=TestWatchNotHangingOnStartupFailure # It uses no store, and sometimes panics.
status=0
for package in storage/etcd3 storage/cacher registry/generic/registry storage/storagebackend/factory; do
  test=$OUT/tests/${package##*/}
  # Without optimization, Kubernetes' generated code compiles sooner.
  "$GOROOT/bin/go" test -c -vet=off -ldflags='-s -w' -gcflags=all=-dwarf=false -gcflags='k8s.io/...=-N -l -dwarf=false' -o "$test" "./pkg/$package"
  # shellcheck disable=SC2016 # the inner shell expands it
  TMPDIR=$OUT/tests/tmp "${isolated[@]}" sh -c 'ip link set lo up; mount -t tmpfs tmp "$TMPDIR"; "$@"' - \
    "$test" -test.v -test.timeout 30m -test.skip "$racy" "$@" > "$test.log" 2>&1 || status=1
  grep -a -- '--- FAIL' "$test.log" || true
  echo "${package##*/}: $(count PASS) passed, $(count FAIL) failed, $(count SKIP) skipped"
done
exit $status
