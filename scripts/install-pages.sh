#!/usr/bin/env bash
# install-pages.sh: installs man pages and shell completions (bash, zsh, fish) for all programs.
#
#   bash scripts/install-pages.sh [PREFIX]            install below PREFIX; default ~/.local, as root /usr/local
#   BIN=target/debug bash scripts/install-pages.sh    use the programs of another build
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
cd "$ROOT"
help_if_asked "$@"
prefix=${1:-$([ "$(id -u)" = 0 ] && echo /usr/local || echo "$HOME/.local")}
bin=${BIN:-target/release}
[ -x "$bin/beachctl" ] || { echo "install-pages.sh: $bin/beachctl is missing; run cargo build --release --workspace first" >&2; exit 1; }
# beachctl also writes the pages of beachd.
for program in beachctl beach-loadgen beach-bench beach-crash beach-sim wal_dump sst_dump manifest_dump; do
  "$bin/$program" --write-pages "$prefix"
done
