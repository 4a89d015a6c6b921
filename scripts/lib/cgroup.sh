# shellcheck shell=bash
# Memory cgroups for servers, which are removed when the script exits. This file includes launch.sh.

# shellcheck source=launch.sh
. "$(dirname "${BASH_SOURCE[0]}")/launch.sh"

CGROUPS=()    # their directories
CGROUP_USAGE= # the file with the last one's memory use in bytes

trap 'remove_cgroups; clean_up' EXIT

make_cgroup() { # BYTES: adds a cgroup and sets CGROUP_USAGE, or fails if the machine does not permit it
  local parent files cgroup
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
  cgroup=$parent/beach-bench-$$-${#CGROUPS[@]}
  mkdir "$cgroup" || return 1
  CGROUPS+=("$cgroup")
  if ! { echo "$1" > "$cgroup/${files[0]}" && (echo $BASHPID > "$cgroup/cgroup.procs"); }; then
    remove_cgroups
    return 1
  fi
  [ ! -e "$cgroup/${files[1]}" ] || echo 0 > "$cgroup/${files[1]}"
  # shellcheck disable=SC2034 # the scripts use it
  CGROUP_USAGE=$cgroup/${files[2]}
}
remove_cgroups() {
  local cgroup
  # A killed server needs a moment to leave its cgroup.
  for cgroup in "${CGROUPS[@]}"; do wait_for "the removal of $cgroup" rmdir "$cgroup"; done
  CGROUPS=()
}
was_out_of_memory() { # whether the kernel has killed a process of a cgroup
  [ ${#CGROUPS[@]} != 0 ] && grep -qs '^oom_kill [1-9]' "${CGROUPS[@]/%//memory.events}" "${CGROUPS[@]/%//memory.oom_control}"
}
