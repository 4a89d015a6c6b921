#!/usr/bin/env bash
# reproducible.sh: builds the release again in a new clone, and compares the checksums. ../test.sh calls it.
set -euo pipefail
. "$(dirname "$0")/../../lib/launch.sh"
help_if_asked "$@"
make_work_dir "${TMPDIR:-/tmp}"

umask 077
git clone --quiet "$ROOT" "$WORK_DIR/clone"
TZ=Asia/Tokyo bash "$WORK_DIR/clone/scripts/release.sh"
diff "${DIST:-$ROOT/target/dist}/SHA256SUMS" "$WORK_DIR/clone/target/dist/SHA256SUMS"
