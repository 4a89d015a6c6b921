#!/usr/bin/env bash
# programs.sh: builds the programs of a release, static and stripped. scripts/release.sh and the Dockerfile call it.
#
#   bash scripts/release/programs.sh DIRECTORY [PROGRAM…]    copy these programs, or all, to DIRECTORY; the build is cached in target/static*
#
# BEACH_ARCH=arm64 cross-compiles them. BEACH_PROFILE=FILE optimizes them for a profile, and BEACH_PROFILE=record makes them record one (profile.sh).
# The programs contain no path of this machine, so every checkout of a commit gives the same bytes with the same compiler, C library, and profile.
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
. "$(dirname "$0")/../cross/toolchain.sh"
. "$(dirname "$0")/architecture.sh"
help_if_asked "$@"
[ $# -ge 1 ] || usage
need cargo cc
out=$(realpath -m "$1")
[ "${BEACH_PROFILE:-record}" = record ] || BEACH_PROFILE=$(realpath -e "$BEACH_PROFILE")
cd "$ROOT"
if is_cross_build; then use_arm64_compilers; fi

PROGRAMS=(beachd beachctl beach-loadgen manifest_dump sst_dump wal_dump)
[ $# = 1 ] || PROGRAMS=("${@:2}")
cargo_home=${CARGO_HOME:-$HOME/.cargo}
flags=(-Ctarget-feature=+crt-static -Cstrip=symbols "--remap-path-prefix=$ROOT=/beachdb" "--remap-path-prefix=$cargo_home=/cargo")
# By default, the crate getrandom searches for its system call with dlsym. That fails in a static program, which would then need /dev/urandom.
flags+=('--cfg=getrandom_backend="linux_getrandom"')
cache=target/static
case ${BEACH_PROFILE:-} in
  '') ;;
  # A recording program would keep its unused functions, some of which need a shared C library.
  record) cache+=-recording flags+=(-Cprofile-generate '-Clink-arg=-Wl,--gc-sections') ;;
  *)
    # Cargo compiles a dependency again only if the flags change, so the file's name must change with its content.
    cache+=-optimized
    profile=$ROOT/$cache/$(sha256sum < "$BEACH_PROFILE" | cut -c 1-16).profdata
    [ -e "$profile" ] || { rm -rf "$cache" && install -D -m 644 "$BEACH_PROFILE" "$profile"; }
    flags+=("-Cprofile-use=$profile")
    ;;
esac
# The caller's settings must not change a release. For example, .ci/run turns LTO off.
unset "${!CARGO_PROFILE_@}" CARGO_INCREMENTAL CFLAGS
# C code gets a fixed build date. Otherwise, each commit would recompile that code and every crate that uses it.
export SOURCE_DATE_EPOCH=0
export BEACH_NAME_COMMIT=1 # for --version
CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f'; echo "${flags[*]}")
export CARGO_ENCODED_RUSTFLAGS

# With --target, the flags do not apply to procedural macros, which cannot be static.
target=$(rust_target)
cargo build --locked --release --target "$target" --target-dir "$cache" -p beachdb -p beach-loadgen -p beach-dump -p beach-sim "${PROGRAMS[@]/#/--bin=}"
install -D -t "$out" "${PROGRAMS[@]/#/$cache/$target/release/}"
