# shellcheck shell=bash disable=SC2034 # the scripts use this variable
# Which tier runs which Rust test, and how scripts run tests.

# The long tests omit two kinds of ignored tests. Measurements need an idle machine.
LONG_TIER_SKIPS=(--skip={::measure_,perf_tests::})
# Other tests and scripts start these helpers.
LONG_TIER_SKIPS+=(--skip=::{panic_in_a_job,panic_on_a_screen,panics_for_the_tests_above,write_corpora})

# The filters of the ignored tests that .ci/run runs. tests/docs.rs reads each array from its line.
# The programs of the quick tier:
CI_IGNORED_QUICK=(crash power_loss pitfall_ random_schedules documents:: lessons_happen round_trip)
CI_IGNORED_BLACK_BOX=(released::)
CI_IGNORED_CLUSTER_HISTORY=(last_release::)

# The filters of the tools' tests that .ci/run runs. These tests are not ignored.
CI_SIM_LIB=(lifecycle:: sockets:: world::tests:: sick_node:: bandwidth:: logins::)
CI_LOADGEN_LIB=(follow:: summary:: report:: etcd:: target::)
CI_LOADGEN_PROGRAM=(etcd:: regions:: only_a_terminal ignored_endpoints)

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
