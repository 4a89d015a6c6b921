#!/usr/bin/env bash
# release.sh: builds the files of a release from a clean checkout: an archive, a Debian package, two container images, beachd's profile, and SHA256SUMS.
#
#   bash scripts/release.sh                     write them to target/dist; they match this machine's architecture
#   sudo bash scripts/release/test.sh           test them
#   BEACH_PROFILE=FILE bash scripts/release.sh  use the profile of an earlier run, instead of recording one
#   BEACH_ARCH=arm64 bash scripts/release.sh    cross-compile them without a profile, and write them to target/dist-arm64
#
# It needs Debian or Ubuntu, with Rust from rustup and the packages buildah, gcc, git, jq, libc6-dev, and python3.
# Recording needs the tools that scripts/release/profile.sh lists, and a cross build needs those in scripts/cross/arm64.sh.
# Every checkout of a commit gives the same bytes with the same profile, if the versions of Rust and of the system's packages are the same.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/release/names.sh"
. "$(dirname "$0")/release/architecture.sh"
help_if_asked "$@"
[ $# = 0 ] || usage
need buildah cargo dpkg-deb git jq python3 "${EMULATOR[@]:0:1}"
given_profile=${BEACH_PROFILE:+$(realpath -e "$BEACH_PROFILE")}
unset BEACH_PROFILE
cd "$ROOT"
changes=$(git status --porcelain --untracked-files=no)
[ -z "$changes" ] || { say "the checkout is not clean:"$'\n'"$changes"; exit 1; }

umask 022
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH LC_ALL=C TZ=UTC
dist=target/dist
if is_cross_build; then dist+=-$ARCHITECTURE; fi
rm -rf target/staging
mkdir -p target/staging/dist
out=target/staging/dist
[ -z "$given_profile" ] || cp "$given_profile" "$out/$PROFILE"
tree=target/staging/${ARCHIVE%.tar.gz}

# The book is the same for each architecture, so this machine's simulator records its lessons. BIN
# could name a stale simulator, and a new date would recompile the C code. tree.sh reads target/book.
env -u BIN -u CARGO_TARGET_DIR -u SOURCE_DATE_EPOCH bash scripts/book.sh
# Only beachd uses the profile. It would make the other programs slow in the code that the server does not run.
bash scripts/release/programs.sh "$tree/bin" beachctl beach-loadgen manifest_dump sst_dump wal_dump
[ -n "$given_profile" ] || is_cross_build || bash scripts/release/profile.sh "$tree/bin" "$out/$PROFILE"
files=("$ARCHIVE" "$PACKAGE" "$IMAGE" "$ETCD_IMAGE") profile=
if [ -e "$out/$PROFILE" ]; then files+=("$PROFILE") profile=$out/$PROFILE; fi
BEACH_PROFILE=$profile bash scripts/release/programs.sh "$tree/bin" beachd
bash scripts/release/tree.sh "$tree"
reproducible_tar -C "${tree%/*}" "${tree##*/}" | gzip -9n > "$out/$ARCHIVE"
bash scripts/release/package.sh "$tree" "$out/$PACKAGE"
bash scripts/release/image.sh "$tree" "$out/$IMAGE"
bash scripts/release/image.sh "$tree" "$out/$ETCD_IMAGE" etcd
(cd $out && sha256sum "${files[@]}" | tee SHA256SUMS)

# A failed run leaves no partial release, and keeps the old one with its profile.
rm -rf "$dist"
mv -T $out "$dist"
say "the files are in $dist"
