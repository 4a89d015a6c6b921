#!/usr/bin/env bash
# release.sh: builds the files of a release from a clean checkout: an archive, a Debian package, two container images, and SHA256SUMS.
#
#   bash scripts/release.sh                     write them to target/dist; they match this machine's architecture
#   sudo bash scripts/release/test.sh           test them
#   BEACH_ARCH=arm64 bash scripts/release.sh    cross-compile them, and write them to target/dist-arm64
#
# It needs Debian or Ubuntu, with Rust from rustup and the packages buildah, gcc, git, jq, libc6-dev, and python3.
# A cross build also needs the tools that scripts/cross/arm64.sh lists.
# Every checkout of a commit gives the same bytes, if the versions of Rust and of the system's packages are the same.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/release/names.sh"
. "$(dirname "$0")/release/architecture.sh"
help_if_asked "$@"
[ $# = 0 ] || usage
need buildah cargo dpkg-deb git jq python3 "${EMULATOR[@]:0:1}"
cd "$ROOT"
changes=$(git status --porcelain --untracked-files=no)
[ -z "$changes" ] || { say "the checkout is not clean:"$'\n'"$changes"; exit 1; }

umask 022
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH LC_ALL=C TZ=UTC
dist=target/dist
if is_cross_build; then dist+=-$ARCHITECTURE; fi
rm -rf "$dist" target/staging
mkdir -p target/staging/dist
out=target/staging/dist
tree=target/staging/${ARCHIVE%.tar.gz}

# The book is the same for each architecture, so this machine's simulator records its lessons. BIN
# could name a stale simulator, and a new date would recompile the C code.
env -u BIN -u SOURCE_DATE_EPOCH bash scripts/book.sh
bash scripts/release/programs.sh "$tree/bin"
bash scripts/release/tree.sh "$tree"
reproducible_tar -C "${tree%/*}" "${tree##*/}" | gzip -9n > "$out/$ARCHIVE"
bash scripts/release/package.sh "$tree" "$out/$PACKAGE"
bash scripts/release/image.sh "$tree" "$out/$IMAGE"
bash scripts/release/image.sh "$tree" "$out/$ETCD_IMAGE" etcd
(cd $out && sha256sum "$ARCHIVE" "$PACKAGE" "$IMAGE" "$ETCD_IMAGE" | tee SHA256SUMS)

# A failed run leaves no partial release.
mv -T $out "$dist"
say "the files are in $dist"
