#!/usr/bin/env bash
# planted.sh: checks that the tests find planted bugs (src/base/planted.rs), and prints a table.
#
#   bash scripts/planted.sh                      with the simulator, at most 300 seconds each. The script skips
#                                                bugs that the simulator cannot find (`prey` in tools/sim/src/planted/mod.rs)
#   bash scripts/planted.sh --store              also stores the seed that finds each bug, which later runs try first
#   bash scripts/planted.sh --only AckBeforeSync --seconds 60
#   bash scripts/planted.sh --unit               with the unit tests that have `planted` in their names; it fails if a test fails or none is selected
#   bash scripts/planted.sh --crash [--only LogNotSynced]
#                                                with beach-crash: bugs that appear after SIGKILL or a power loss (as root) on a real file system
#   bash scripts/planted.sh --wire               with clients of real nodes, whose histories must be rejected (scripts/soak.sh)
#   bash scripts/planted.sh --wire --only ReadUnconfirmed,EvenQuorum --seconds 120
#
# The same test must pass without the bug: with the same seed of the simulator, or with the same crashes or faults. Exit code 1: a bug was not
# found. Exit code 3 (--crash): all bugs were found, except those whose crash is not possible on this machine. Programs with planted bugs are built in
# target/planted. beachd is never built with them, and the script checks that no program in target/release has them.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/test-skips.sh"
cd "$ROOT"
help_if_asked "$@"
if [ "${1:-}" = --unit ]; then
    [ $# = 1 ] || usage
    BEACH_SWEEP=full RUSTFLAGS='--cfg beach_planted' run_tests planted cargo test --locked --no-fail-fast --target-dir target/planted \
        --package=beachdb-{base,engine,node,raft} --lib -- --include-ignored
    exit
fi
marker='this program carries planted bugs'
RUSTFLAGS='--cfg beach_planted' cargo build --release --target-dir target/planted -p beach-sim -p beach-crash
grep -aq "$marker" target/planted/release/beach-sim || { echo "planted.sh: the new build has no planted bugs" >&2; exit 1; }
for program in target/release/beachd target/release/beach-sim target/release/beach-crash; do
    if [ -e "$program" ] && grep -aq "$marker" "$program"; then
        echo "planted.sh: $program has planted bugs; build it again without --cfg beach_planted" >&2
        exit 1
    fi
done
if [ "${1:-}" = --crash ]; then
    shift
    exec target/planted/release/beach-crash planted "$@"
fi
if [ "${1:-}" = --wire ]; then
    shift
    while [ $# -gt 0 ]; do
        case "$1:${2:-}" in
            --only:?*) export BEACH_PLANTED_ONLY=$2 ;;
            --seconds:[0-9]*) export BEACH_PLANTED_SECONDS=$2 ;;
            *) echo "planted.sh: unknown argument $1; --wire accepts only --only and --seconds" >&2; exit 2 ;;
        esac
        shift 2
    done
    export BEACH_PLANTED_SIM=$PWD/target/planted/release/beach-sim
    cargo build --locked --bin beachd --bin beachctl
    run_tests planted::planted_bugs_are_seen_over_the_wire cargo test --locked --workspace --test cluster_history -- --ignored --nocapture
    exit
fi
case " $* " in *" --seconds"*) ;; *) set -- --seconds 300 "$@" ;; esac
exec target/planted/release/beach-sim planted "$@"
