#!/usr/bin/env bash
# install-pages.sh: writes the man pages and the completions (bash, zsh, fish) of all programs.
#
#   scripts/install-pages.sh [PREFIX]     default: ~/.local, or /usr/local for root
#
# It needs a build of the workspace. Relative paths begin at the root of the repository.
# Variables: BIN (target/release).
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
cd "$ROOT"
help_if_asked "$@"
prefix=${1:-$(if [ "$(id -u)" = 0 ]; then echo /usr/local; else echo "$HOME/.local"; fi)}
bin=${BIN:-target/release}
[ -x "$bin/beachctl" ] || { echo "build first: cargo build --release --workspace" >&2; exit 1; }

# beachctl also writes the pages of beachd.
for program in beachctl beach-{loadgen,bench,crash,sim} {wal,sst,manifest}_dump; do
  "$bin/$program" --write-pages "$prefix"
done
