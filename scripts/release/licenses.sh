#!/usr/bin/env bash
# licenses.sh: collects the licenses of all code that is linked into the programs of a release, and of the book's assets.
# It fails if a crate has no license file.
#
#   bash scripts/release/licenses.sh DIRECTORY    one subdirectory for each component, and the list INDEX
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
. "$(dirname "$0")/architecture.sh"
help_if_asked "$@"
[ $# = 1 ] || usage
out=$(realpath -m "$1")
cd "$ROOT"

add() { # NAME VERSION LICENSE FILE…
  install -Dm644 -t "$out/$1-$2" "${@:4}"
  echo "$1 $2: $3" >> "$out/INDEX"
}
if is_cross_build; then
  suffix=-$BEACH_ARCH-cross architecture=all
else
  suffix='' architecture=$(dpkg --print-architecture)
fi
debian_version() { dpkg-query --show --showformat '${Version}' "$1$suffix:$architecture"; } # PACKAGE

rust=$(rustc --print sysroot)/share/doc/rust
common=/usr/share/common-licenses
add rust-std "$(rustc --version | cut -d ' ' -f 2)" 'MIT OR Apache-2.0' "$rust/COPYRIGHT-library.html" "$rust"/licenses/{Apache-2.0,MIT,Unicode-3.0}.txt
add glibc "$(debian_version libc6-dev)" LGPL-2.1-or-later "/usr/share/doc/libc6$suffix/copyright" $common/LGPL-2.1
add libgcc "$(debian_version libgcc-s1)" 'GPL-3.0-or-later WITH GCC-exception-3.1' "/usr/share/doc/libgcc-s1$suffix/copyright" $common/GPL-3
add mdbook "$(sed -n 's/^MDBOOK_VERSION=\([^ ]*\).*/\1/p' scripts/book.sh)" 'MPL-2.0 AND MIT AND BSD-3-Clause AND CC-BY-4.0' scripts/book/licenses.md $common/MPL-2.0

linked=$(cargo tree --locked --target "$(rust_target)" -p beachdb -p beach-loadgen -p beach-dump --edges normal --prefix none | cut -d ' ' -f 1,2)
crates=$(cargo metadata --locked --format-version 1 --filter-platform "$(rust_target)" | jq -r --arg linked "$linked" '
  .packages[] | select(.source and ("\(.name) v\(.version)" | IN($linked | split("\n")[]))) | [.name, .version, .license, .manifest_path] | @tsv')
while IFS=$'\t' read -r name version license manifest; do
  source=${manifest%/*}
  # This crate is published without the text of its license. The file LICENSE in its
  # repository has the standard text, with this copyright line.
  if [ "$name $license" = 'httlib-huffman MIT' ]; then
    add "$name" "$version" "$license" "$rust/licenses/MIT.txt"
    sed -i 's/^Copyright .*/Copyright (c) 2020 Kristijan Sedlak/' "$out/$name-$version/MIT.txt"
    continue
  fi
  mapfile -t files < <(find "$source" -type f -iregex '.*/\([a-z]*-\)?\(licen[cs]e\|unlicense\|copying\|copyright\|notice\)[^/]*' -printf '%P\n')
  [ ${#files[@]} -gt 0 ] || { say "$name $version has no license file"; exit 1; }
  # A crate may contain code of others, with a license in a subdirectory.
  for file in "${files[@]}"; do install -Dm644 "$source/$file" "$out/$name-$version/$file"; done
  echo "$name $version: $license" >> "$out/INDEX"
done <<< "$crates"
