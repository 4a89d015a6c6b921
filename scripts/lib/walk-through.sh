# shellcheck shell=bash
# Runs the commands of a page, and compares their output with the page.
#
# Only the code blocks between `<!-- walk-through -->` and `<!-- end of walk-through -->` count:
#   ```sh        commands, which run in one shell, in order; a failed command fails the page
#   ```text      the standard output of the sh block before it
#
# A line with only `…` matches any number of lines. Within a line, `…` matches any text, and an
# example such as `≈4.2` matches any number but 0. With ANY_GAPS=yes, the width of a gap may differ.

split_blocks() { # PAGE DIRECTORY: writes block n to n.sh, and its output to n.expected
  awk -v work="$2" '
    /<!-- walk-through -->/ { on = 1 }
    /<!-- end of walk-through -->/ { on = 0 }
    !on { next }
    /^```sh$/   { n++; file = sprintf("%s/%02d.sh", work, n); next }
    /^```text$/ { file = sprintf("%s/%02d.expected", work, n); next }
    /^```/      { if (file != "") close(file); file = ""; next }
    file != ""  { print > file }
  ' "$1"
  ls "$2"/*.expected > /dev/null 2>&1 || { say "$1 has no walk-through with output"; return 1; }
}

# One shell runs all blocks, so that variables and background jobs are kept. It first reads
# DIRECTORY/prelude, which may redefine the functions `before_block` and `at_end`. There must be no
# `||` or `if` around a block, because this would disable `set -e` inside.
run_blocks() { # DIRECTORY
  local block
  {
    cat <<'END'
set -euo pipefail; exec 3>&1; now=
before_block() { :; }
at_end() { :; }
# After an unset variable, bash 3.2 reports success to the trap. So `now` shows whether all blocks ran.
trap 'set +e; [ "$now" = end ] || cat "$now".{sh,out,err} >&3; exec > /dev/null 2>&1
  at_end; kill -9 $(jobs -p); [ "$now" = end ]; exit $?' EXIT
# A busy machine needs more time than a reader's.
shopt -s expand_aliases
alias beachctl='beachctl --timeout 30s'
END
    cat "$1/prelude"
    for block in "$1"/*.sh; do
      block=${block%.sh}
      echo "before_block; now='$block'; exec > '$block.out' 2> '$block.err'"
      cat "$block.sh"
    done
    echo now=end
  } > "$1/all"
  # The timeout is for a daemon that never becomes ready. It is long because a build from scratch
  # takes minutes. macOS has Perl, but no `timeout`.
  perl -e 'alarm 1500; exec @ARGV or die $!' "$BASH" "$1/all" < /dev/null || { say "the block above failed"; return 1; }
}

check_blocks() { # PAGE DIRECTORY
  local expected block failed=0
  for expected in "$2"/*.expected; do
    block=${expected%.expected}
    ! matches "$expected" "$block.out" || continue
    say "the output of block ${block##*/} is different from $1; it printed:"
    cat "$block.out"
    failed=1
  done
  return $failed
}

matches() { # EXPECTED FILE: compares all lines in order
  awk -v any_gaps="${ANY_GAPS:-}" '
    function like(pattern, line) {
      gsub(/≈[0-9.]+/, "≈", pattern)
      gsub(/[][\\.*+?^$(){}|]/, "\\\\&", pattern)
      gsub(/≈/, "[0.]*[1-9][0-9.]*", pattern)
      gsub(/…/, ".*", pattern)
      return line ~ ("^" pattern "$")
    }
    any_gaps == "yes" { gsub(/ +/, " ") }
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
