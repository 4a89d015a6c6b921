#!/usr/bin/env bash
# compare-engines.sh: benchmarks BeachDB's storage engine against RocksDB, fjall, and redb on this machine.
#
#   bash scripts/bench/compare-engines.sh          5 rounds with 1 million keys: about 15 minutes on two cores
#   LARGE=yes ROUNDS=3 bash scripts/bench/compare-engines.sh
#                                                  10 million keys (1.1 GB) with a cache of 64 MiB: about 8 minutes per round.
#                                                  Without redb, unless ENGINES=beachdb,rocksdb,fjall,redb is set
#   ENGINES=beachdb,fjall ROUNDS=1 ONLY=fill,reads bash scripts/bench/compare-engines.sh
#
# The first run builds `loadgen/engines` with RocksDB's bundled sources, which takes half an hour on two cores. It needs a C++
# compiler and libclang, and installs them if they are missing. RocksDB is built for this machine (-march=native), as in its own
# makefile. Otherwise it would compute its checksums in software. CI builds without RocksDB (`--no-default-features`).
# To use an existing RocksDB instead, set ROCKSDB_LIB_DIR and LD_LIBRARY_PATH to its directory.
#
# Then the engines run the workloads of `beach-bench` in turn, with equal settings, and each step in its own process. See
# `beach-bench-peers --help` and loadgen/engines/src/turns.rs. Workloads with syncs are compared with raw append + fdatasync,
# measured at the same time.
#
# Results are in $OUT (target/compare-engines): table.md, with the command and the machine, and rows.json. A large run is also
# compared with the results for 1 million keys, if $OUT has them.
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
cd "$ROOT"
help_if_asked "$@"

ROUNDS=${ROUNDS:-5}
LARGE=${LARGE:-no}
OUT=${OUT:-target/compare-engines}
TARGET=${TARGET:-target/engines} # build directory
mkdir -p "$OUT"

if [ "${BUILD:-yes}" != no ]; then
  missing=()
  command -v g++ >/dev/null || missing+=(g++)
  compgen -G '/usr/lib/llvm-*/lib/libclang*.so*' | grep -qv cpp || missing+=(libclang-dev)
  if [ ${#missing[@]} -gt 0 ]; then
    echo "installing: ${missing[*]}"
    sudo=(); [ "$(id -u)" = 0 ] || sudo=(sudo)
    "${sudo[@]}" apt-get update -qq && "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}"
  fi
  # Run cargo in this directory, because its .cargo/config.toml has the flags for C++.
  (cd loadgen/engines && BEACH_NAME_COMMIT=1 cargo build --locked --release --target-dir "$(realpath -m --relative-to=. "$ROOT/$TARGET")")
fi

name=rows arguments=()
if [ "$LARGE" = yes ]; then
  name=rows-large arguments+=(--large)
  [ ! -e "$OUT/rows.json" ] || arguments+=(--than "$OUT/rows.json")
fi
[ -z "${ENGINES:-}" ] || arguments+=(--engine "$ENGINES")
[ -z "${ONLY:-}" ] || arguments+=(--only "$ONLY")
table=$OUT/table${name#rows}.md
start=$SECONDS
"$TARGET/release/beach-bench-peers" --rounds "$ROUNDS" --dir "$OUT/data" --json "$OUT/$name.json" --table "$table" "${arguments[@]}"
cat "$table"
echo "finished in $((SECONDS - start)) s; the table is in $table"
