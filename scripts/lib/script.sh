# shellcheck shell=bash
# What all bash scripts share: their help, and their checks of the machine. A script sources this file before it changes its directory.
#
# The tutorial also runs on macOS, so this file, launch.sh, and walk-through.sh need only bash 3.2 and BSD's tools.

SCRIPT=$(realpath "$0")
# shellcheck disable=SC2034 # the scripts use it
ROOT=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")

# The help of a script is the comment between its first line and its `set`.
print_help() { sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p;}' "$SCRIPT"; }
help_if_asked() { case ${1:-} in -h | --help) print_help; exit 0 ;; esac; }
usage() { print_help >&2; exit 2; }

# Creates cargo's target directory, and prints its absolute path. Call it before you change the directory.
target_dir() { mkdir -p "${CARGO_TARGET_DIR:-$ROOT/target}" && realpath "${CARGO_TARGET_DIR:-$ROOT/target}"; }

say() { echo "${SCRIPT##*/}: $*" >&2; }
cannot_run() { say "$*; see --help"; exit 3; }
need() { # PROGRAM…
  local program
  for program; do command -v "$program" > /dev/null || cannot_run "$program is missing"; done
}
