#!/usr/bin/env bash
# reproducible.sh: builds the release again in a new clone, with the same profile, and compares the checksums. ../test.sh calls it.
set -euo pipefail
. "$(dirname "$0")/../../lib/launch.sh"
help_if_asked "$@"
make_work_dir "${TMPDIR:-/tmp}"

umask 077
git clone --quiet "$ROOT" "$WORK_DIR/clone"
dist=${DIST:-$ROOT/target/dist}
BEACH_PROFILE=$(echo "$dist"/*.profdata) TZ=Asia/Tokyo bash "$WORK_DIR/clone/scripts/release.sh"
diff "$dist/SHA256SUMS" "$WORK_DIR/clone/target/dist/SHA256SUMS"
