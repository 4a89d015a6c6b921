# shellcheck shell=bash
# The tools of the LLVM version that `rustc -vV` names. A script sources this file after script.sh.

# Puts llvm-profdata and llvm-cov first in PATH. They come from the system's package, or else from rustup.
use_llvm_tools() {
  local version at
  version=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
  at=/usr/lib/llvm-$version/bin
  [ -x "$at/llvm-profdata" ] || at=$(rustc --print target-libdir)/../bin
  [ -x "$at/llvm-profdata" ] || rustup component add llvm-tools ||
    cannot_run "rustup could not install llvm-tools; install the package llvm-$version"
  PATH=$at:$PATH
}
