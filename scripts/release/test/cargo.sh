#!/usr/bin/env bash
# cargo.sh: installs BeachDB with cargo, and stores a key with the installed programs. Each run compiles everything.
#
#   bash scripts/release/test/cargo.sh git       from the URL of this repository, so from its last commit; also runs a load
#   bash scripts/release/test/cargo.sh crates    from the files of `cargo package`, with a directory in place of crates.io
#
# The builds use the dev profile, because these tests look for missing files and dependencies. The other tests run optimized programs.
set -euo pipefail
. "$(dirname "$0")/../../lib/launch.sh"
. "$(dirname "$0")/../names.sh"
help_if_asked "$@"
[[ $# = 1 && $1 =~ ^(git|crates)$ ]] || usage
need cargo git jq
need_namespaces
# Outside the checkout, so that a crate cannot use a file that its package lacks.
make_work_dir "${TMPDIR:-/tmp}"
cd "$WORK_DIR"

install_git() {
  local program
  cargo install --debug --locked --root installed --target-dir target --git "file://$ROOT" beachdb beach-loadgen beach-dump
  for program in beachd beachctl beach-loadgen manifest_dump sst_dump wal_dump; do
    "installed/bin/$program" --version | grep -F "($(git -C "$ROOT" rev-parse --short=12 HEAD))"
  done
}

install_crates() {
  local manifest=(--manifest-path "$ROOT/Cargo.toml") published crate
  mapfile -t published < <(cargo metadata "${manifest[@]}" --no-deps --format-version 1 | jq -r '.packages[] | select(.publish != []).name')
  cargo package "${manifest[@]}" --quiet --locked --no-verify --target-dir . "${published[@]/#/--package=}"
  cargo vendor "${manifest[@]}" --quiet --locked registry
  for crate in package/*.crate; do
    tar -xf "$crate" -C registry
    printf '{"files": {}, "package": "%s"}' "$(sha256 "$crate")" > "registry/$(basename "$crate" .crate)/.cargo-checksum.json"
  done
  cargo install --debug --locked --root installed --version "$VERSION" beachdb \
    --config 'source.crates-io.replace-with="packaged"' --config "source.packaged.directory=\"$PWD/registry\""
}

store_a_key() {
  local report
  launch beachd.log installed/bin/beachd
  wait_for "the node" is_listening 127.0.0.1:7400
  installed/bin/beachctl --timeout 30s put a b
  if [ -x installed/bin/beach-loadgen ]; then
    report=$(installed/bin/beach-loadgen --duration 3s --no-probe) || true # a busy machine makes the figures INVALID
    [[ $report = *throughput\ [1-9]*errors\ 0:* ]] || fail_with_logs "the load failed: $report"
  fi
  [ "$(installed/bin/beachctl get a)" = b ] || fail_with_logs "the key is missing"
}
export -f store_a_key

"install_$1"
isolated store_a_key
say "$(installed/bin/beachd --version) from $1 stores a key"
