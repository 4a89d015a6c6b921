# shellcheck shell=bash disable=SC2034 # the scripts use this variable
# Which tier runs which Rust test, and how scripts run tests.

# Prints a filter for each test in these paths that has the mark above it.
tests_marked() ( # MARK PATH…
  cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
  grep -rlZF --include='*.rs' "$@" | xargs -0 cat |
    awk -v mark="$1" '{ sub(/^ */, "") } index($0, mark) == 1 { is_marked = 1 } is_marked && sub(/^(async )?fn /, "::") { sub(/[(<].*/, ""); print; is_marked = 0 }'
)

# The long tests omit two kinds of ignored tests. Measurements need an idle machine.
mapfile -t MEASURED_BLACK_BOX < <(tests_marked '#[ignore = "a measurement' tests/black_box)
mapfile -t MEASURED_QUICK < <(tests_marked '#[ignore = "a measurement' --exclude=perf_tests.rs src)
LONG_TIER_SKIPS=("${MEASURED_BLACK_BOX[@]/#/--skip=}" "${MEASURED_QUICK[@]/#/--skip=}" --skip=perf_tests::)
# Other tests and scripts start these helpers.
LONG_TIER_SKIPS+=(--skip=::{panic_in_a_job,panic_on_a_screen,panics_for_the_tests_above,write_corpora})

# .ci/run runs these tests of the quick tier's programs with all their seeds, even if they are ignored.
mapfile -t CI_QUICK < <(tests_marked '/// Tier: CI' src)

# The modules whose ignored tests .ci/run runs. tests/docs.rs reads each array from its line.
CI_IGNORED_BLACK_BOX=(released::)
CI_IGNORED_CLUSTER_HISTORY=(last_release::)

# The tools' modules and tests that .ci/run runs. These tests are not ignored.
CI_SIM_LIB=(lifecycle:: sockets:: world::tests:: sick_node:: bandwidth:: logins::)
CI_LOADGEN_LIB=(follow:: summary:: report:: etcd:: target::)
mapfile -t CI_LOADGEN_PROGRAM < <(tests_marked '/// Tier: CI' loadgen/tests/program)
CI_LOADGEN_PROGRAM+=(etcd:: regions::)

# Appends the filters to the command, and runs it. Unlike cargo, it fails if one selects no test.
run_tests() { # 'FILTER…' COMMAND…
  local filters filter selected
  read -r -a filters <<< "$1"
  shift
  selected=$("$@" --list "${filters[@]}") || return 1
  # The list has the ignored tests, even if they will not run.
  [[ " $* " = *'-ignored '* ]] || selected=$(grep -vxFf <("$@" --list --ignored 2> /dev/null) <<< "$selected") || true
  for filter in "${filters[@]:-}"; do
    grep -q "$filter.*: test$" <<< "$selected" || { echo "the filter '$filter' selects no test: $*" >&2; return 1; }
  done
  "$@" "${filters[@]}"
}
