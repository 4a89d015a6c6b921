#!/usr/bin/env bash
# package.sh: makes the Debian package. scripts/release.sh calls it, and sets SOURCE_DATE_EPOCH.
#
#   bash scripts/release/package.sh TREE FILE    TREE is the result of tree.sh
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
. "$(dirname "$0")/names.sh"
help_if_asked "$@"
[ $# = 2 ] || usage
out=$(realpath -m "$2")
make_work_dir "${TMPDIR:-/tmp}"
mkdir "$WORK_DIR/root"
cp -r "$1" "$WORK_DIR/root/usr"
cd "$WORK_DIR/root"

# Debian's conventions
mv usr/share/zsh/{site-functions,vendor-completions}
gzip -9n usr/share/man/man1/*
rm usr/share/doc/beachdb/SHA256SUMS
mv usr/share/doc/beachdb/{LICENSE,copyright}

install -D -t DEBIAN "$ROOT"/scripts/release/debian/{postinst,postrm,prerm}
find usr -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums
# du would depend on the file system.
kibibytes=$(find usr -type f -printf '%s\n' | awk '{ sum += int(($1 + 1023) / 1024) } END { print sum }')
cat > DEBIAN/control <<CONTROL
Package: beachdb
Version: $DEBIAN_VERSION
Architecture: $ARCHITECTURE
Maintainer: The BeachDB project
Installed-Size: $kibibytes
Depends: passwd
Section: database
Priority: optional
Description: Raft-replicated key-value database that shows its work
 BeachDB has transactions, watches, and leases, and also serves etcd's API.
 This package contains the server, its systemd units, the command-line client,
 a load generator, and programs that decode the database's files.
CONTROL

find . -exec touch --date "@$SOURCE_DATE_EPOCH" {} +
dpkg-deb --root-owner-group -Zxz --build . "$out" > /dev/null
