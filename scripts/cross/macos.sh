#!/usr/bin/env bash
# macos.sh: checks on Linux that the workspace compiles for macOS on Apple silicon, without warnings. It links and runs nothing.
#
#   bash scripts/cross/macos.sh            the programs and libraries, including the test kit
#   bash scripts/cross/macos.sh --tests    also their unit tests
#
# It needs jq. Without rustup's target aarch64-apple-darwin, it also needs micromamba, to install conda-forge's Rust in
# target/toolchains. The exit code is 3 if one of them is missing.
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
. "$(dirname "$0")/toolchain.sh"
help_if_asked "$@"
case $* in '' | --tests) ;; *) usage ;; esac
need cargo jq
cd "$ROOT"

TARGET=aarch64-apple-darwin
export RUSTFLAGS=-Dwarnings
if [ ! -d "$(rustc --print target-libdir --target $TARGET)" ]; then
  # conda-forge's compiler is older than Cargo.toml demands. These features have become stable since.
  use_conda_rust 1.96.0 rust-std-$TARGET
  features=isolate_most_least_significant_one
  export RUSTC_BOOTSTRAP=1
  RUSTFLAGS+=" -Zallow-features=$features -Zcrate-attr=feature($features) -Aunused_features"
fi

# The build script of ring compiles C, which needs Apple's SDK. Cargo skips the script if the settings describe its library.
library=$(cargo metadata --locked --format-version 1 --filter-platform $TARGET | jq -er '.packages[] | select(.name == "ring").links')
check=(cargo check --locked --ignore-rust-version --workspace --keep-going --target "$TARGET" --target-dir target/macos --config "target.$TARGET.$library.rustc-link-lib=[]")

"${check[@]}"
[ $# = 0 ] || "${check[@]}" --lib --profile test
