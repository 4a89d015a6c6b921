#!/usr/bin/env bash
# miri.sh: runs unit tests of the code that reads and writes bytes in Miri, to find undefined behavior in it and in its dependencies.
#
#   bash scripts/miri.sh [CRATE::TEST…]      run the tests that match; default: a selection that takes about half an hour
#
# Miri is hundreds of times slower than a normal run. This needs rustup, to install a nightly toolchain with Miri. Exit code 3: that failed. The last
# line is `N passed, N failed`.
set -uo pipefail
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/test-skips.sh"
cd "$ROOT" || exit 1
case "${1:-}" in -*) usage ;; esac
FILTERS=(base:: wal::format:: wal::segment::tests::the_highest_watermark wal::tests::file_names wal::tests::foreign
  sstable::tests::a_valid_block_at sstable::tests::bloom_payloads sstable::tests::foreign sstable::tests::lz4_lengths)
# These tests call C code (ring).
SKIP=(access:: hash:: lease::tests::links_of_a_lease)
# Each of these takes more than five minutes in Miri.
SKIP+=(internal_key::tests::heads_sort_like_keys text_reader::tests::text_is_the_same txn::tests::{all_changes_of,depth_and_number})
SKIP+=(backup::tests::sections_locate_their_bytes txn::tests::measure_finds_the_errors)
has_miri() { [ "$(rustup component list --installed --toolchain nightly 2> /dev/null | grep -cE '^(miri-|rust-src)')" = 2 ]; }
has_miri || rustup toolchain install nightly --profile minimal --component miri,rust-src ||
  { echo "miri.sh: rustup is missing, or could not install a nightly toolchain with Miri"; exit 3; }
[ $# -gt 0 ] || set -- "${FILTERS[@]}"
skip=(); for name in "${SKIP[@]}"; do skip+=(--skip "$name"); done
log=$(mktemp)
verdict=0
for crate in $(printf '%s\n' "${@%%::*}" | sort -u); do
  tests=()
  for filter; do [ "${filter%%::*}" != "$crate" ] || tests+=("${filter#"$crate"::}"); done
  PROPTEST_CASES=2 MIRIFLAGS=-Zmiri-disable-isolation run_tests "${tests[*]}" cargo +nightly miri test --target-dir target/miri -p "beachdb-${crate//_/-}" --lib -- \
    "${skip[@]}" --include-ignored --skip measure_rate 2>&1 | tee -a "$log"
  [ "${PIPESTATUS[0]}" = 0 ] || verdict=1
done
passed=$(grep -cE '^test .*\.\.\. ok$' "$log")
failed=$(grep -cE '^test .*\.\.\. FAILED$|^error: (unsupported operation|Undefined Behavior)' "$log")
# Also fail if the run failed without a failed test: by a leak, a deadlock, or an abort.
[ "$verdict" = 0 ] || failed=$((failed + (failed == 0)))
rm "$log"
echo "$passed passed, $failed failed"
[ "$failed" = 0 ]
