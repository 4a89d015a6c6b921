# shellcheck shell=bash
# A memory cgroup for launched servers, which is removed when the script exits. This file includes
# launch.sh.

# shellcheck source=launch.sh
. "$(dirname "${BASH_SOURCE[0]}")/launch.sh"

CGROUP=       # the directory of the cgroup, if there is one
CGROUP_USAGE= # the file with its memory use in bytes

trap 'clean_up; remove_cgroup' EXIT

make_cgroup() { # BYTES: sets CGROUP and CGROUP_USAGE, or fails if the machine does not permit it
  local parent files
  if grep -q :memory: /proc/self/cgroup; then
    parent=/sys/fs/cgroup/memory$(sed -n 's/.*:memory://p' /proc/self/cgroup)
    files=(memory.limit_in_bytes memory.swappiness memory.usage_in_bytes)
  else
    parent=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)
    files=(memory.max memory.swap.max memory.current)
    # Version 2 limits memory only below a cgroup that has no processes itself.
    until grep -qsw memory "$parent/cgroup.subtree_control"; do
      [ "$parent" != /sys/fs/cgroup ] || return 1
      parent=${parent%/*}
    done
  fi
  mkdir "$parent/beach-bench-$$" || return 1
  CGROUP=$parent/beach-bench-$$
  if ! { echo "$1" > "$CGROUP/${files[0]}" && (in_cgroup true); }; then
    remove_cgroup
    return 1
  fi
  [ ! -e "$CGROUP/${files[1]}" ] || echo 0 > "$CGROUP/${files[1]}"
  # shellcheck disable=SC2034 # the scripts use it
  CGROUP_USAGE=$CGROUP/${files[2]}
}
remove_cgroup() {
  [ -z "$CGROUP" ] || rmdir "$CGROUP"
  CGROUP=
}
in_cgroup() { # COMMAND…: replaces this shell with the command, in the cgroup if there is one
  [ -z "$CGROUP" ] || echo $BASHPID > "$CGROUP/cgroup.procs" || exit 1
  exec "$@"
}
was_out_of_memory() { # whether the kernel has killed a process of the cgroup
  [ -n "$CGROUP" ] && grep -qs '^oom_kill [1-9]' "$CGROUP"/memory.{events,oom_control}
}
