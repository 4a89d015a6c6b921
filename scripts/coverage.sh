#!/usr/bin/env bash
# coverage.sh: measures the line coverage of src, for each module.
#
#   bash scripts/coverage.sh                  run unit tests, black-box tests, and format tests; exit code 1 if the coverage is below 90 %
#   bash scripts/coverage.sh --lib            run only the unit tests, which takes a tenth of the time
#   bash scripts/coverage.sh --missed FILE…   print the lines of these files that the last run did not cover, without a new run
#
# Lines of test code do not count. A process that is killed with SIGKILL writes no coverage data, so the real coverage is higher. All files,
# including builds, are in target/coverage. The script needs the tools of the LLVM version that `rustc -vV` names. It uses the system's package,
# or else installs them with rustup. Exit code 3: the package is missing, and rustup has failed.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/llvm.sh"
. "$(dirname "$0")/lib/test-skips.sh"
cd "$ROOT"
OUT=target/coverage
tests=(--lib --bins --test black_box --test quick)
case "${1:-}" in
  "") ;;
  --lib) tests=(--lib) ;;
  --missed) shift ;;
  *) print_help; exit 2 ;;
esac
mkdir -p $OUT
if [ $# = 0 ] || [ "$1" = --lib ]; then
  use_llvm_tools
  export RUSTFLAGS="-C instrument-coverage" CARGO_TARGET_DIR=$PWD/$OUT/build BEACH_SWEEP=full
  rm -rf $OUT/profiles
  # Builds and processes that the tests start also write profiles. With %m, profiles of the same program are merged immediately.
  export LLVM_PROFILE_FILE=$PWD/$OUT/profiles/%8m.profraw
  test=(cargo test --locked -p beachdb -p 'beachdb-*' "${tests[@]}")
  "${test[@]}" --no-run --message-format=json 2> $OUT/build.log > $OUT/build.json || { tail -n 40 $OUT/build.log; exit 1; }
  failed=no
  "${test[@]}" --no-fail-fast > $OUT/tests.log 2>&1 || failed=yes
  [ $# != 0 ] || "${test[@]}" --no-fail-fast -- --ignored "${LONG_TIER_SKIPS[@]}" >> $OUT/tests.log 2>&1 || failed=yes
  [ $failed = no ] || { grep -aE 'FAILED|panicked|^error' $OUT/tests.log || true; echo "the output is in $OUT/tests.log"; exit 1; }
  mapfile -t programs < <(python3 -c '
import json, sys
for line in open(sys.argv[1]):
    program = json.loads(line).get("executable")
    if program: print(f"--object={program}")' $OUT/build.json)
  # A process that is killed while it exits can damage a profile. Its lines then count as not run.
  llvm-profdata merge --failure-mode=all --sparse $OUT/profiles -o $OUT/all.profdata
  llvm-cov export --format=lcov --instr-profile=$OUT/all.profdata "${programs[@]}" --sources src > $OUT/lines.info
  set --
fi
python3 - $OUT/lines.info "$PWD/src/" "$@" <<'PY'
import collections, pathlib, re, sys
info, src, *wanted = sys.argv[1:]
wanted = {str(pathlib.Path(file).resolve()) for file in wanted}
test_file = re.compile(r"(^|/)(tests?|testing|\w+_tests?|conformance|harness)(/|\.rs$)")
modules = collections.Counter(), collections.Counter()

def tests_of(path):
    """The lines of test modules."""
    lines, inside = pathlib.Path(path).read_text().split("\n"), False
    for number, line in enumerate(lines, 1):
        if line == "#[cfg(test)]" and re.match(r"(pub(\(\w+\))? )?mod \w+ \{", lines[number]):
            inside = True
        if inside:
            yield number
        inside &= line != "}"

for record in pathlib.Path(info).read_text().split("end_of_record\n"):
    lines = record.split("\n")
    path = next((line[3:] for line in lines if line.startswith("SF:")), "")
    if not path.startswith(src) or test_file.search(path[len(src):]):
        continue
    skipped = set(tests_of(path))
    runs = [tuple(map(int, line[3:].split(",")[:2])) for line in lines if line.startswith("DA:")]
    runs = [(number, count) for number, count in runs if number not in skipped]
    if path in wanted:
        text = pathlib.Path(path).read_text().split("\n")
        for number, count in runs:
            if count == 0:
                print(f"{path[len(src):]}:{number}: {text[number - 1]}")
    name = path[len(src):].split("/")[0]
    modules[0][name] += len(runs)
    modules[1][name] += sum(count > 0 for _, count in runs)
if wanted:
    sys.exit()
print("| module | lines | run |\n|---|---|---|")
for name, lines in sorted(modules[0].items()):
    print(f"| {name} | {lines:,} | {100 * modules[1][name] / max(lines, 1):.1f} % |")
all_lines, run = (sum(count.values()) for count in modules)
print(f"| **all** | **{all_lines:,}** | **{100 * run / all_lines:.1f} %** |")
sys.exit(run < 0.9 * all_lines)
PY
