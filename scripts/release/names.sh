# shellcheck shell=bash disable=SC2034 # the scripts use these variables
# The names of a release's files, and how its archives are written. A script sources this file after lib/script.sh.

VERSION=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml")
DEBIAN_VERSION=${VERSION/-/\~} # Debian sorts 1.0~dev before 1.0
ARCHITECTURE=${BEACH_ARCH:-$(dpkg --print-architecture)}

ARCHIVE=beachdb-$VERSION-linux-$ARCHITECTURE.tar.gz
PACKAGE=beachdb_${DEBIAN_VERSION}_$ARCHITECTURE.deb
PROFILE=beachd-$VERSION-linux-$ARCHITECTURE.profdata
IMAGE=beachdb-$VERSION-linux-$ARCHITECTURE.oci.tar
IMAGE_TAG=beachdb:$VERSION
ETCD_IMAGE=etcd-beachdb-$VERSION-linux-$ARCHITECTURE.image.tar # scripts may find the first image as *.oci.tar
ETCD_IMAGE_TAG=localhost/beachdb/etcd:$VERSION # kubeadm requires a name that ends in /etcd

sha256() { sha256sum "$1" | cut -d ' ' -f 1; } # FILE
reproducible_tar() { # ARGUMENT…: writes an archive to stdout
  tar --create --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner "$@"
}
