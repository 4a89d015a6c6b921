#!/usr/bin/env bash
# page.sh: checks the types and the style of the page's JavaScript, and tests it in Chromium.
#
#   bash scripts/page.sh
#   bash scripts/page.sh book                does the same for the result of scripts/book.sh
#   bash scripts/page.sh screenshots DIR     only writes pictures of the page
#
# It needs a release build of the workspace, Node.js 26 or newer with npm, and Chromium. It installs
# its npm packages in tests/page. Variables: CARGO_TARGET_DIR (target), BIN (its release
# directory), CHROMIUM (chromium).
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
help_if_asked "$@"
target=$(target_dir)
cd "$ROOT"
export BIN=${BIN:-$target/release} BOOK_DIR=$target/book
need node npm "${CHROMIUM:-chromium}"
tools=tests/page/node_modules
[ "$tools/.package-lock.json" -nt tests/page/package-lock.json ] || npm ci --prefix tests/page --no-audit --no-fund --ignore-scripts

if [ "${1:-}" = book ]; then
  [ -d "$BOOK_DIR" ] || cannot_run "$BOOK_DIR is missing, so run scripts/book.sh first"
  "$tools/.bin/tsc" --project tests/page/tsconfig.book.json
  "$tools/.bin/eslint" --config tests/page/eslint.config.js scripts/book tests/page/book.test.js
  exec node --test tests/page/book.test.js
fi

need "$BIN/beachd" "$BIN/beachctl" "$BIN/beach-sim"
[ "${1:-}" != screenshots ] || exec node tests/page/screenshots.js "${2:?name a directory for the pictures}"
"$tools/.bin/tsc" --project tests/page
"$tools/.bin/eslint" --config tests/page/eslint.config.js src/page/web tests/page
node --test --test-concurrency=1 tests/page/{page,faults,write}.test.js
