#!/usr/bin/env bash
# macos.sh: checks on Linux that the workspace compiles for macOS on Apple silicon, without warnings. It links and runs nothing.
#
#   bash scripts/cross/macos.sh            the programs and libraries, including the test kit
#   bash scripts/cross/macos.sh --tests    also their unit tests
#
# It needs jq, and micromamba to install conda-forge's Rust in target/toolchains. The exit code is 3 if one of them is missing.
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
. "$(dirname "$0")/toolchain.sh"
help_if_asked "$@"
case $* in '' | --tests) ;; *) usage ;; esac
need cargo jq
cd "$ROOT"

TARGET=aarch64-apple-darwin
use_conda_rust 1.96.0 rust-std-$TARGET
export RUSTFLAGS=-Dwarnings

# The build script of ring compiles C, which needs Apple's SDK. Cargo skips the script if the settings describe its library.
library=$(cargo metadata --locked --format-version 1 --filter-platform $TARGET | jq -er '.packages[] | select(.name == "ring").links')
check=(cargo check --locked --workspace --keep-going --target "$TARGET" --target-dir target/macos --config "target.$TARGET.$library.rustc-link-lib=[]")

"${check[@]}"
[ $# = 0 ] || "${check[@]}" --lib --profile test
