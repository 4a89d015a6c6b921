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
# backup        the timer for nightly backups
# image         the container image
# git           cargo install from a git URL
# crates        cargo install from the packaged crates
# reproducible  a second build gives the same bytes
#
# The last three tests compile everything. The first four need the packages debootstrap and systemd-container, and keep an empty Debian system
# in $DEBIAN (target/debian). They install nothing on this machine. The release is in $DIST (target/dist).
# The last line is `N passed, N failed`. The exit code is 1 if a test failed, and 3 if the tests cannot run here.
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
help_if_asked "$@"
ALL=(archive package upgrade backup image git crates reproducible)
[ $# -gt 0 ] || set -- "${ALL[@]}"
for test; do [[ " ${ALL[*]} " = *" $test "* ]] || usage; done
DIST=$(realpath -m "${DIST:-$ROOT/target/dist}") DEBIAN=$(realpath -m "${DEBIAN:-$ROOT/target/debian}")
export DIST DEBIAN
cd "$ROOT/scripts/release/test"
unshare --net --mount --pid --fork true || cannot_run "the tests need root, and namespaces"

make_debian() {
  local mirror
  # shellcheck disable=SC2016 # apt-get expands it
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  rm -rf "$DEBIAN.partial"
  # Without a Debian mirror in apt's sources, debootstrap uses its default.
  unshare --mount debootstrap --variant=minbase --include=systemd,systemd-sysv bookworm "$DEBIAN.partial" ${mirror:+"$mirror"}
  mv "$DEBIAN.partial" "$DEBIAN"
}
if [[ $* =~ archive|package|upgrade|backup ]]; then
  need debootstrap systemd-nspawn
  [ -d "$DEBIAN" ] || make_debian
fi

passed=0 failed=0
for test; do
  echo "=== $test"
  case $test in
    git | crates) command=(cargo.sh "$test") ;;
    *) command=("$test.sh") ;;
  esac
  if bash "${command[@]}"; then passed=$((passed + 1)); else failed=$((failed + 1)); echo "$test FAILED"; fi
done
echo "$passed passed, $failed failed"
[ $failed = 0 ]
