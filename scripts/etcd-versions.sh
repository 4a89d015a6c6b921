#!/usr/bin/env bash
# etcd-versions.sh: runs scripts/etcd-compare.py with etcdctl 3.4 and with etcdctl 3.5.
#
#   bash scripts/etcd-versions.sh
#
# It downloads etcd-client of Debian 12 and of Debian 13 from this system's Debian mirror, and unpacks them in OUT. It installs nothing. It
# needs Debian with the package etcd-server, and it exits with 3 without it. Variables: BEACHD (target/release/beachd), OUT (target/etcd-versions).
set -euo pipefail
cd "$(dirname "$0")/.."
case "${1:-}" in -h | --help) sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "scripts/${0##*/}"; exit 0 ;; esac
mkdir -p "${OUT:=target/etcd-versions}"
OUT=$(realpath "$OUT")

unpack() ( # RELEASE
  mkdir -p "$OUT/$1/lists/partial" && cd "$OUT/$1" || exit
  # shellcheck disable=SC2016 # apt-get expands it
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -v security | sed -n 1p) || exit
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" > sources.list
  options=(-qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$PWD/lists"
    -o Dir::State::status=/dev/null -o "Dir::Cache=$PWD")
  apt-get "${options[@]}" update && apt-get "${options[@]}" download etcd-client && dpkg -x etcd-client_*.deb .
)

programs=
for release in bookworm trixie; do
  program=$OUT/$release/usr/bin/etcdctl
  [ -x "$program" ] || unpack $release || { echo "etcd-versions.sh: etcd-client of Debian $release could not be downloaded" >&2; exit 3; }
  programs+=${programs:+:}$program
done
ETCDCTL=$programs exec python3 scripts/etcd-compare.py
