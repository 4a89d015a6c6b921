#!/usr/bin/env bash
# quickstart.sh: runs the commands of the tutorial and checks their output.
#
#   bash scripts/quickstart.sh           run the commands
#   bash scripts/quickstart.sh --print   print the commands without running them
#
# It uses the code blocks of docs/tutorial.md between `<!-- walk-through -->` and `<!-- end of walk-through -->`:
#   ```sh        commands, which run in one shell, in order, in the repository; a failed command fails the script
#   ```text      expected output of the sh block before it, compared line by line; `…` in a line matches any text,
#                and a line with only `…` matches any number of lines
# The ports and the data directory are those of the tutorial (127.0.0.1:7400-7432, ./beachd-data). The script does not run if
# the directory exists, or if a server uses port 7400.
set -eu
# shellcheck source=lib/script.sh
. "$(dirname "$0")/lib/script.sh"
help_if_asked "$@"
cd "$ROOT"

work=$(mktemp -d)
export DIR=$work/cluster # for the tutorial's cluster.sh, which must not find or stop a cluster of the user
clean_up() {
  [ ! -e "$DIR/nodes" ] || bash scripts/cluster.sh down || true
  for pid in $(cat "$work/pids" 2>/dev/null); do kill -9 "$pid" 2>/dev/null || true; done
  rm -rf "$work"
  [ "${owns_data:-no}" = yes ] && rm -rf beachd-data
  return 0
}
trap clean_up EXIT

# Block n is written to $work/n.sh, and the text block after it, if there is one, to $work/n.expected.
awk -v work="$work" '
  /<!-- walk-through -->/ { on = 1 }
  /<!-- end of walk-through -->/ { on = 0 }
  !on { next }
  /^```sh$/   { n++; file = sprintf("%s/%02d.sh", work, n); next }
  /^```text$/ { file = sprintf("%s/%02d.expected", work, n); next }
  /^```/      { if (file != "") close(file); file = ""; next }
  file != ""  { print > file }
' docs/tutorial.md
ls "$work"/*.sh >/dev/null 2>&1 || { echo "quickstart.sh: docs/tutorial.md has no walk-through"; exit 1; }
if [ "${1:-}" = --print ]; then cat "$work"/*.sh; exit 0; fi

[ ! -e beachd-data ] || { echo "quickstart.sh: ./beachd-data already exists; move it away first"; exit 1; }
if (exec 3<>/dev/tcp/127.0.0.1/7400) 2>/dev/null; then echo "quickstart.sh: another server listens on 127.0.0.1:7400; stop it first"; exit 1; fi
owns_data=yes

# On a busy machine commands follow faster than a reader would type them. So the clients get longer timeouts, and each block waits until a running
# daemon has finished its flushes and compactions. The last block stops the daemon and examines its sstables.
cat > "$work/patience" <<'EOF'
beachctl() { command beachctl --timeout 30s "$@"; }
nc() { command nc "${@/#-q1/-q5}"; }
rest() {
  local stats
  while curl -sf 127.0.0.1:7402/readyz > /dev/null; do
    stats=$(beachctl --endpoints 127.0.0.1:7400 --json stats)
    case $stats in
      *'"frozen_memtables":'[1-9]* | *'"flush_state":"'[!i]* | *'"compaction_state":"'[!i]*) sleep 0.1 ;;
      *) break ;;
    esac
  done
}
EOF

# One shell runs all blocks, so that variables and background jobs are kept. At its end it writes down its background processes,
# so that they can always be stopped. There must be no `||` or `if` around a block, because this would disable `set -e` inside.
{
  echo 'set -euo pipefail; exec 3>&1; now='
  echo "trap 'status=\$?; jobs -p > $work/pids; [ \$status = 0 ] || cat \$now.sh \$now.out \$now.err >&3' EXIT"
  cat "$work/patience"
  for block in "$work"/*.sh; do
    block=${block%.sh}
    echo "rest; now='$block'; exec > '$block.out' 2> '$block.err'"
    cat "$block.sh"
  done
} > "$work/all"
# The timeout is for a daemon that never becomes ready. It is long because a build from scratch takes minutes.
if ! timeout 1500 bash "$work/all"; then echo "quickstart.sh: the block above failed"; exit 1; fi

matches() { # EXPECTED FILE: compares all lines in order; EXPECTED may contain …
  awk '
    function like(pattern, line,   part, parts, i, at) {
      parts = split(pattern, part, "…")
      if (parts == 1) return pattern == line
      if (substr(line, 1, length(part[1])) != part[1]) return 0
      line = substr(line, length(part[1]) + 1)
      for (i = 2; i <= parts; i++) {
        if (part[i] == "") continue
        at = index(line, part[i]); if (!at) return 0
        if (i == parts) return length(line) >= length(part[i]) && substr(line, length(line) - length(part[i]) + 1) == part[i]
        line = substr(line, at + length(part[i]))
      }
      return 1
    }
    NR == FNR { want[++wants] = $0; next }
    { got[++gots] = $0 }
    END {
      g = 1
      for (w = 1; w <= wants; w++) {
        if (want[w] == "…") {
          if (w == wants) exit 0
          while (g <= gots && !like(want[w + 1], got[g])) g++
          continue
        }
        if (g > gots || !like(want[w], got[g])) {
          printf "expected: %s\nfound:    %s\n", want[w], (g > gots ? "(the end)" : got[g]); exit 1
        }
        g++
      }
      if (g <= gots) { printf "expected: (the end)\nfound:    %s\n", got[g]; exit 1 }
    }' "$1" "$2"
}
compared=0
for expected in "$work"/*.expected; do
  [ -e "$expected" ] || continue
  out=${expected%.expected}.out
  if ! matches "$expected" "$out"; then
    echo "quickstart.sh: the output of block $(basename "$expected" .expected) is different from the tutorial; it printed:"; cat "$out"; exit 1
  fi
  compared=$((compared + 1))
done
echo "quickstart.sh: $(ls "$work"/*.sh | wc -l) blocks succeeded, and the output of $compared matched the tutorial"
