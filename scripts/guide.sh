#!/usr/bin/env bash
# guide.sh: runs the experiments of docs/guide, and checks their output.
#
#   bash scripts/guide.sh          all chapters
#   bash scripts/guide.sh 1 6      only these
#
# First run `cargo build`, and for chapter 5 also `cargo build --release --workspace`.
# scripts/lib/walk-through.sh explains how the output is compared. Like `new_lab`, this script
# stops an experiment that runs in another shell. The last line is `N passed, N failed`.
set -u
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/walk-through.sh"
help_if_asked "$@"
cd "$ROOT" || exit 1
need curl jq nc python3 timeout xxd target/debug/{beachd,beachctl,manifest_dump,sst_dump,wal_dump}

pages=()
for chapter in "${@:-[1-9]}"; do
  found=$(compgen -G "docs/guide/$chapter-*.md") || usage
  while read -r page; do pages+=("$page"); done < <(sort <<< "$found")
done
[[ ${pages[*]} != */5-* ]] || need target/release/{beachd,beach-loadgen}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export ANY_GAPS=yes # the varying numbers shift the columns
failed=0
for page in "${pages[@]}"; do
  start=$SECONDS verdict=passed blocks=$(mktemp -d "$work/XXXXXX")
  echo 'source scripts/lab.sh debug; at_end() { end_lab; }' > "$blocks/prelude"
  if ! { split_blocks "$page" "$blocks" && run_blocks "$blocks" && check_blocks "$page" "$blocks"; }; then
    verdict=FAILED failed=$((failed + 1))
  fi
  echo "$page: $verdict in $((SECONDS - start)) s"
done
echo "$((${#pages[@]} - failed)) passed, $failed failed"
[ $failed = 0 ]
