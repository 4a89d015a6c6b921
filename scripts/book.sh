#!/usr/bin/env bash
# book.sh: builds the documentation as a static site in target/book, and checks its links.
#
#   bash scripts/book.sh         then open target/book/index.html; it needs no server and no network
#   bash scripts/page.sh book    tests the result in Chromium
#
# docs/README.md lists the pages. In a chapter, the line `<!-- lesson: NAME -->` shows that lesson.
#
# It needs Git, Python 3.9 or newer, and Rust. It builds beach-sim, unless BIN names a directory
# that has this program. If the PATH lacks the pinned version of mdBook, the script installs it in
# target. It uses micromamba for this, or else cargo, which takes several minutes.
# CARGO_TARGET_DIR replaces target in all of these paths.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
help_if_asked "$@"
[ $# = 0 ] || usage
need git python3
target=$(target_dir)
cd "$ROOT"

MDBOOK_VERSION=0.5.2 # book/licenses.md lists the assets of this version
prefix=$target/mdbook
PATH=$prefix/bin:$PATH

install_mdbook() {
  say "installing mdBook $MDBOOK_VERSION in $prefix"
  rm -rf "$prefix" # micromamba refuses the remains of an interrupted installation
  if command -v micromamba > /dev/null && micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "mdbook=$MDBOOK_VERSION"; then
    return
  fi
  need cargo
  cargo install --locked --root "$prefix" --version "$MDBOOK_VERSION" --no-default-features --features search mdbook
}
[ "$(mdbook --version 2> /dev/null)" = "mdbook v$MDBOOK_VERSION" ] || install_mdbook

if [ -z "${BIN:-}" ]; then
  need cargo
  cargo build --locked --target-dir "$target" --bin beach-sim
  BIN=$target/debug
fi
need "$BIN/beach-sim"

PYTHONPATH=scripts python3 -B -m book.build "$BIN/beach-sim" "$target/book"
say "open $target/book/index.html"
