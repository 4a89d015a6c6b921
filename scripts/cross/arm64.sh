#!/usr/bin/env bash
# arm64.sh: cross-compiles BeachDB for Linux on arm64, and tests it under QEMU.
#
#   bash scripts/cross/arm64.sh                 run all parts
#   bash scripts/cross/arm64.sh build seeds     run only these
#
# Parts:
# build       the release's programs and the simulator, in target/arm64; the other parts run them
# quickstart  the commands of the tutorial, in a network namespace
# seeds       the simulator has the same trace hashes as on this machine, for each of $SEEDS (1 2) and $KINDS (all values of --begin);
#             each run has faults for $MINUTES (0.01)
# released    the server opens the data that the releases wrote on x86-64
# dist        the archive, the package, and the images, in target/dist-arm64; this needs buildah and a clean checkout
#
# It needs the packages gcc-aarch64-linux-gnu, libc6-dev-arm64-cross, and qemu-user. It also needs rustup's target
# aarch64-unknown-linux-gnu, or else micromamba. $NATIVE_SIM and $BLACK_BOX may name this machine's beach-sim and
# black_box test program; by default, cargo builds them.
#
# QEMU keeps the memory ordering of this machine, so these tests cannot find a missing barrier.
# The first failure ends the script. The exit code is 3 if it cannot run here.
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
. "$(dirname "$0")/../lib/test-skips.sh"
help_if_asked "$@"
ALL=(build quickstart seeds released dist)
[ $# -gt 0 ] || set -- "${ALL[@]}"
for part; do [[ " ${ALL[*]} " = *" $part "* ]] || usage; done
need cargo dpkg
export BEACH_ARCH=arm64
. "$(dirname "$0")/../release/architecture.sh"
is_cross_build || cannot_run "this is an arm64 machine, so the ordinary tests apply"
need "${EMULATOR[0]}"
[[ " $* " != *" dist "* ]] || need buildah jq
cd "$ROOT"

PROGRAMS=(beachd beachctl beach-loadgen beach-sim manifest_dump sst_dump wal_dump)
BUILT=$ROOT/target/arm64/programs

# Each program gets a wrapper, so that the kernel needs no binfmt handler. The tutorial looks for them in target/debug.
make_work_dir target/arm64
WRAPPERS=$WORK_DIR/target/debug
mkdir -p "$WRAPPERS"
for program in "${PROGRAMS[@]}"; do
  printf '#!/bin/bash\nexec %s %q "$@"\n' "${EMULATOR[*]}" "$BUILT/$program" > "$WRAPPERS/$program"
  chmod +x "$WRAPPERS/$program"
done

part_build() { bash scripts/release/programs.sh "$BUILT" "${PROGRAMS[@]}"; }

part_quickstart() {
  need_namespaces
  # The copies treat the work directory as their checkout. It has no other programs, and the tutorial builds none.
  cp -r --parents scripts/{cluster.sh,quickstart.sh,lib} docs/tutorial.md "$WORK_DIR"
  sed -i '/^cargo build/d' "$WORK_DIR/docs/tutorial.md"
  ln -sfT debug "$WORK_DIR/target/release"
  isolated unshare --mount-proc bash "$WORK_DIR/scripts/quickstart.sh"
}

# With --trace, the simulator starts no child process, which would need a binfmt handler.
trace_hash() { # FILE COMMAND…
  "${@:2}" --trace > "$1" || fail_with_logs "the run failed; its trace is in $1"
  grep '^trace hash ' "$1"
}
part_seeds() {
  local native=(cargo run --locked --quiet --bin beach-sim --) seed kind run expected found
  [ -z "${NATIVE_SIM:-}" ] || native=("$NATIVE_SIM")
  for seed in ${SEEDS:-1 2}; do
    for kind in ${KINDS:-recovers given forms regions operator}; do
      run=(run --seed "$seed" --begin "$kind" --minutes "${MINUTES:-0.01}")
      expected=$(trace_hash target/arm64/native.trace "${native[@]}" "${run[@]}")
      found=$(trace_hash target/arm64/arm64.trace "$WRAPPERS/beach-sim" "${run[@]}")
      [ "$found" = "$expected" ] || fail_with_logs "\`${run[*]}\` differs; compare target/arm64/*.trace"
      echo "${run[*]}: $found on both"
    done
  done
}

part_released() {
  local tests=(cargo test --locked --workspace --test black_box --)
  [ -z "${BLACK_BOX:-}" ] || tests=("$BLACK_BOX")
  # The skipped tests start no server, so they would run no arm64 code.
  BEACHD_BIN=$WRAPPERS/beachd run_tests released:: "${tests[@]}" --include-ignored --skip released_embedded --skip released_modules
}

part_dist() { bash scripts/release.sh; }

for part; do
  echo "=== $part"
  [ "$part" = build ] || [ -d "$BUILT" ] || fail_with_logs "run the part \`build\` first"
  "part_$part"
done
say "passed: $*"
