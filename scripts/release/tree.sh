#!/usr/bin/env bash
# tree.sh: adds all other files of a release to its programs, in the layout of /usr/local. scripts/release.sh calls it.
#
#   bash scripts/release/tree.sh TREE    TREE/bin has the programs, and target/book has the book
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
. "$(dirname "$0")/architecture.sh"
help_if_asked "$@"
[ $# = 1 ] || usage
tree=$(realpath "$1")
doc=$tree/share/doc/beachdb
cd "$ROOT"

# beachctl also writes the pages of beachd.
for program in "$tree"/bin/*; do
  [ "${program##*/}" = beachd ] || "${EMULATOR[@]}" "$program" --write-pages "$tree" > /dev/null
done
install -t "$tree/bin" scripts/deploy/{beachd-backup,beachd-archive-upload}
install -Dm644 -t "$tree/lib/systemd/system" scripts/deploy/{beachd.service,beachd-archive.service,beachd-backup.service,beachd-backup.timer}
install -Dm644 -t "$tree/share/beachdb" scripts/deploy/{alerts.yaml,beachd.toml,grafana.json}
git ls-files -z CHANGELOG.md LICENSE README.md SECURITY.md CONTRIBUTING.md docs proto-spec scripts/{README,book/licenses}.md --error-unmatch | xargs -0 -I{} install -Dm644 {} "$doc/{}"
cp -rT --no-preserve=mode target/book "$doc/book"
bash scripts/release/licenses.sh "$doc/licenses"

cd "$tree"
sums=$(find . -type f -printf '%P\0' | sort -z | xargs -0 sha256sum)
echo "$sums" > "$doc/SHA256SUMS"
