#!/usr/bin/env bash
# debian-unpack.sh: downloads packages of any Debian release from this system's mirror, and unpacks them. It installs nothing.
#
#   bash scripts/lib/debian-unpack.sh RELEASE 'PACKAGE…' DIRECTORY
set -euo pipefail
. "$(dirname "$0")/script.sh"
[ $# = 3 ] || usage
mkdir -p "$3/lists/partial"
cd "$3"
# shellcheck disable=SC2016 # apt-get expands it
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -v security | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" > sources.list
options=(-qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$PWD/lists"
  -o Dir::State::status=/dev/null -o "Dir::Cache=$PWD")
apt-get "${options[@]}" update
xargs apt-get "${options[@]}" download <<< "$2"
for package in $2; do
  dpkg --fsys-tarfile "$package"_*.deb | tar -x --exclude=testdata --exclude='*corpus*' --exclude='./usr/share/go-*/test'
done
