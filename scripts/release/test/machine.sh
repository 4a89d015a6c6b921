# shellcheck shell=bash
# A disposable Debian system for the tests of a release: a copy of $DEBIAN/$SUITE in a container without a network. This file includes launch.sh.

# shellcheck source=../../lib/launch.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../lib/launch.sh"
# shellcheck source=../names.sh
. "$ROOT/scripts/release/names.sh"

DIST=${DIST:-$ROOT/target/dist}
DEBIAN=${DEBIAN:-$ROOT/target/debian}
SUITE=${SUITE:-bookworm}
make_work_dir "${TMPDIR:-/tmp}"
MACHINE=$WORK_DIR/root
mapfile -t CGROUPS < <(awk -v name=beach-$$ '$3 == "cgroup2" || $4 ~ /name=systemd/ { print $2 "/" name }' /proc/mounts)
container=
trap 'shut_down; clean_up' EXIT

new_machine() { # TITLE: the release's files are in /root, which is the directory of all commands
  say "$1"
  shut_down
  rm -rf "$MACHINE"
  cp -a "$DEBIAN/$SUITE" "$MACHINE"
  cp "$DIST"/{"$ARCHIVE","$PACKAGE"} "$ROOT/tests/released/70f3bfb.tar.gz" "$MACHINE/root"
}

start_container() { # NSPAWN_ARGUMENT…
  launch "$WORK_DIR/console" in_own_cgroups unshare --mount systemd-nspawn --quiet --register=no --keep-unit --link-journal=no \
    --private-network --console=pipe --machine "beach-$$" --directory "$MACHINE" "$@"
  container=$!
}
in_own_cgroups() { # COMMAND…: so that the host needs no systemd
  local cgroup
  for cgroup in "${CGROUPS[@]}"; do mkdir "$cgroup" && echo $BASHPID > "$cgroup/cgroup.procs"; done
  exec "$@"
}
start_without_systemd() {
  start_container --as-pid2 --kill-signal=SIGKILL sleep infinity
  wait_for "the container" run 'grep -qsx sleep /proc/[0-9]*/comm' # this probe may itself get the number 2
}
boot() { # also reboots
  shut_down
  start_container --boot
  wait_for systemd run 'systemctl is-system-running | grep -Ex "running|degraded"'
}
shut_down() {
  [ -n "$container" ] || return 0
  stop TERM "$container"
  find "${CGROUPS[@]}" -depth -type d -delete
  container=
}

run() { # COMMAND: a line for the shell of root in the machine
  local init
  init=$(pgrep --newest --parent "$container") || return 1
  # While the container starts, its first process still has the file system of the host.
  [ "/proc/$init/root" -ef "$MACHINE" ] || return 1
  nsenter --target "$init" --all --root --wdns=/root env -i HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin \
    bash -euo pipefail -c "$1" < /dev/null
}
wait_for_port() { wait_for "the node" run ': < /dev/tcp/127.0.0.1/7400'; } # beachctl does not wait for a closed port
must() { # COMMAND: the test fails unless the command succeeds. Its output is in $output
  output=$(run "$1" 2>&1) && return
  echo "$output" >&2
  run 'journalctl --no-pager --lines 30 --unit "beachd*"' >&2 || true
  say "failed: $1"
  exit 1
}
expect() { # PATTERN COMMAND: the command must also print this pattern
  must "$2"
  # shellcheck disable=SC2053 # it is a pattern
  [[ $output = $1 ]] || { say "\`$2\` printed '$output' instead of '$1'"; exit 1; }
}
must_fail() { must "! { $1; }"; } # COMMAND

expect_no_cluster() { # the node runs, but no leader serves a request
  wait_for beachd run 'beachd health'
  expect 3 'beachctl --timeout 3s put a b &> /dev/null || echo $?'
}
