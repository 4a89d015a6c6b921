#!/usr/bin/env bash
# fuzz.sh: fuzzes all decoders, the client's connection, and the engine with coverage guidance (tests/fuzz/README.md).
#
#   bash scripts/fuzz.sh [--seconds 10] [--seed 1] [TARGET…]      fuzz each target for this time; default: all targets
#   bash scripts/fuzz.sh --runs 100000000 frame                   limit the number of executions instead of the time
#   bash scripts/fuzz.sh --max-len 64 database                    limit the length of inputs in bytes; longer inputs take more time
#   bash scripts/fuzz.sh --quick                                  build in half of the time and run several times as many inputs: without the address
#                                                                 sanitizer, traces of comparisons, entropic scheduling, and reduction of inputs. Fuzzes as many
#                                                                 targets at once as there are cores
#
# This needs cargo-fuzz, which is installed if it is missing, but no nightly toolchain. The last line is `N passed, N failed`. An input that fails is
# saved in tests/fuzz/artifacts/TARGET/, and the command to run it again is printed. Exit code 3: fuzzing is not possible on this machine.
set -u
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/test-skips.sh"
cd "$ROOT" || exit 1
SECONDS_EACH=10 RUNS=-1 SEED=1 MAX_LEN=0 JOBS=1 targets=() how=() search=() # RUNS=-1: no limit; MAX_LEN=0: chosen from the corpus
while [ $# -gt 0 ]; do
  case $1 in
    --seconds) SECONDS_EACH=${2:?--seconds needs a number}; shift 2 ;;
    --runs) RUNS=${2:?--runs needs a number} SECONDS_EACH=0; shift 2 ;;
    --max-len) MAX_LEN=${2:?--max-len needs a number}; shift 2 ;;
    --seed) SEED=${2:?--seed needs a number}; shift 2 ;;
    --quick) how=(--sanitizer none --no-trace-compares --codegen-units 16) search=(-entropic=0 -reduce_inputs=0) JOBS=$(nproc); shift ;;
    -h | --help) print_help; exit 0 ;;
    -*) echo "fuzz.sh: unknown option $1; see --help" >&2; exit 2 ;;
    *) targets+=("$1"); shift ;;
  esac
done
case $SECONDS_EACH$SEED$MAX_LEN${RUNS#-1} in *[!0-9]*) echo "fuzz.sh: --seconds, --runs, --max-len, and --seed must be whole numbers" >&2; exit 2 ;; esac
all=()
for file in tests/fuzz/fuzz_targets/*.rs; do all+=("$(basename "$file" .rs)"); done
[ ${#targets[@]} -gt 0 ] || targets=("${all[@]}")
for target in "${targets[@]}"; do
  [ -e "tests/fuzz/fuzz_targets/$target.rs" ] || { echo "fuzz.sh: unknown target $target; expected one of: ${all[*]}" >&2; exit 2; }
done

command -v cargo-fuzz >/dev/null || cargo install --quiet --locked --debug cargo-fuzz || # a debug build is fast enough
  { echo "cargo-fuzz is missing and could not be installed"; exit 3; }
# RUSTC_BOOTSTRAP allows cargo-fuzz to use a stable compiler. Set it only here, because build scripts of dependencies check it. Otherwise target/
# would be rebuilt for the corpora, and again for the next build without it. A backtrace of cargo-fuzz itself would hide the finding.
fuzz() { RUSTC_BOOTSTRAP=1 RUST_LIB_BACKTRACE=0 cargo fuzz "$1" --fuzz-dir tests/fuzz "${how[@]}" "${@:2}"; }
run_tests write_corpora cargo test --quiet --locked --workspace --test quick -- --ignored || exit 1
fuzz build || exit 1
one() { # TARGET LOG: fuzzes it, and prints its result
  # The allocator must keep freed memory for the next input. Otherwise the system clears the same pages again for each input.
  if MALLOC_TRIM_THRESHOLD_=$((1 << 30)) MALLOC_MMAP_THRESHOLD_=$((32 << 20)) fuzz run "$1" -- -max_total_time="$SECONDS_EACH" -runs="$RUNS" \
    -seed="$SEED" -max_len="$MAX_LEN" -rss_limit_mb=2048 -timeout=10 "${search[@]}" >"$2" 2>&1; then
    printf '%-14s %s\n' "$1" "$(grep -E '^Done ' "$2")"
  else
    printf '%-14s FAILED\n' "$1"
    grep -a -m 1 -A 3 'panicked at' "$2"
    tail -n 40 "$2"
  fi
}
results=$(mktemp -d)
for target in "${targets[@]}"; do
  while [ "$(jobs -rp | wc -l)" -ge "$JOBS" ]; do wait -n; done
  one "$target" "$results/$target.log" >"$results/$target" &
done
wait
passed=0 failed=0
for target in "${targets[@]}"; do
  cat "$results/$target"
  if grep -q "^$target *Done " "$results/$target"; then passed=$((passed + 1)); else failed=$((failed + 1)); fi
done
rm -r "$results"
echo "$passed passed, $failed failed"
[ "$failed" = 0 ]
