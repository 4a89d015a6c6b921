#!/usr/bin/env bash
# install.sh: installs beachd, beachctl, beach-loadgen, beach-bench, and the dump tools from this checkout.
#
#   bash scripts/install.sh               into ~/.cargo/bin
#   bash scripts/install.sh --root DIR    into DIR/bin; all options are passed to `cargo install`
#
# `cargo uninstall beachdb beach-loadgen beach-dump` removes them.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
help_if_asked "$@"
need cargo

export BEACH_NAME_COMMIT=1 # for --version
# `cargo install --path` takes only one package. All three share their compiled libraries.
for package in . loadgen tools/dump; do
  cargo install --locked --path "$ROOT/$package" "$@"
done
