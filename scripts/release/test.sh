#!/usr/bin/env bash
# test.sh: tests each way to install BeachDB. Run scripts/release.sh first.
#
#   sudo bash scripts/release/test.sh                  run all tests
#   sudo bash scripts/release/test.sh package image    run only these
#
# Tests:
# archive       the archive, in an empty Debian system
# package       installation, first start, reboot, and removal of the package, under systemd
# upgrade       the package over the data and the unit of commit 70f3bfb
# backup        the timer for nightly backups, and the archiver
# lookup        host names, on a system that has a further NSS module
# etcd-unit     Debian's own unit of etcd, with beachd as its program
# image         the container image
# git           cargo install from a git URL
# crates        cargo install from the packaged crates
# reproducible  a second build gives the same bytes
#
# The last three tests compile everything. The first six run once for each of $SUITES (bookworm trixie), which are Debian 12 and 13.
# They need the packages debootstrap and systemd-container, and keep the empty systems in $DEBIAN (target/debian).
# They install nothing on this machine. The release is in $DIST (target/dist).
# The last line is `N passed, N failed`. The exit code is 1 if a test failed, and 3 if the tests cannot run here.
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
help_if_asked "$@"
ALL=(archive package upgrade backup lookup etcd-unit image git crates reproducible)
[ $# -gt 0 ] || set -- "${ALL[@]}"
for test; do [[ " ${ALL[*]} " = *" $test "* ]] || usage; done
DIST=$(realpath -m "${DIST:-$ROOT/target/dist}") DEBIAN=$(realpath -m "${DEBIAN:-$ROOT/target/debian}")
export DIST DEBIAN
cd "$ROOT/scripts/release/test"
unshare --net --mount --pid --fork true || cannot_run "the tests need root, and namespaces"

make_debian() { # SUITE
  local mirror partial=$DEBIAN/$1.partial
  # shellcheck disable=SC2016 # apt-get expands it
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  rm -rf "$partial"
  mkdir -p "$DEBIAN"
  # Without a Debian mirror in apt's sources, debootstrap uses its default. The last two packages are for lookup.sh.
  unshare --mount debootstrap --variant=minbase --include=systemd,systemd-sysv,libnss-myhostname,dnsmasq-base "$1" "$partial" ${mirror:+"$mirror"}
  mv "$partial" "$DEBIAN/$1"
}

# The tests under systemd mostly wait, so the second build runs meanwhile.
start_second_build() {
  build_log=$(mktemp)
  set -m # a process group of its own, so that it can be ended with its compilers
  chrt --idle 0 bash reproducible.sh < /dev/null > "$build_log" 2>&1 &
  build=$!
  set +m
  trap 'rm -f "$build_log"; ! jobs -rp | grep -qx "$build" || kill -- -"$build"' EXIT
}
finish_second_build() {
  local status=0
  wait "$build" || status=$?
  cat "$build_log"
  return $status
}
[[ " $* " != *" reproducible "* ]] || start_second_build

passed=0 failed=0
run_test() { # TITLE COMMAND…
  echo "=== $1"
  if "${@:2}"; then passed=$((passed + 1)); else failed=$((failed + 1)); echo "$1 FAILED"; fi
}

for test; do
  case $test in
    git | crates) run_test "$test" bash cargo.sh "$test" ;;
    image) run_test "$test" bash image.sh ;;
    reproducible) run_test "$test" finish_second_build ;;
    *)
      need debootstrap systemd-nspawn
      for suite in ${SUITES:-bookworm trixie}; do
        [ -d "$DEBIAN/$suite" ] || make_debian "$suite"
        SUITE=$suite run_test "$test on $suite" bash "$test.sh"
      done
      ;;
  esac
done
echo "$passed passed, $failed failed"
[ $failed = 0 ]
