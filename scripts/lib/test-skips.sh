# shellcheck shell=bash disable=SC2034 # the scripts use this variable
# Some ignored tests are not part of the long tier. These arguments of a test program skip them.

# Measurements need a release build and an idle machine.
LONG_TIER_SKIPS=(--skip={::measure_,perf_tests::})
# Other tests and scripts start these helpers.
LONG_TIER_SKIPS+=(--skip=::{panic_in_a_job,panic_on_a_screen,panics_for_the_tests_above,write_corpora})
