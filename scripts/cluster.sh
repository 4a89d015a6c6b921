#!/usr/bin/env bash
# cluster.sh: runs a local cluster of three nodes, to test failures.
#
#   bash scripts/cluster.sh up                start three nodes on loopback (clients 7410 7420 7430, peers 74x1, http 74x2)
#   bash scripts/cluster.sh status            show the leader and the lag of each node
#   bash scripts/cluster.sh ctl put k v       run beachctl with the endpoints of the cluster
#   bash scripts/cluster.sh run CMD…          run any program in the network of the cluster
#   bash scripts/cluster.sh endpoints         print the client addresses of the nodes
#   bash scripts/cluster.sh pid N             print the process id of node N
#   bash scripts/cluster.sh kill N|pause N    send SIGKILL or SIGSTOP to node N
#   bash scripts/cluster.sh start N|resume N  start node N again, or send SIGCONT
#   bash scripts/cluster.sh stop N            send SIGTERM and wait until node N has stopped
#   bash scripts/cluster.sh down [--wipe]     stop all nodes; --wipe also removes the data
#
# With NETNS=1 at `up` (as root), each node has its own network namespace, and these commands change the network between them:
#   bash scripts/cluster.sh partition 1,2 3   drop all packets between the groups (or `1,2|3`)
#   bash scripts/cluster.sh oneway 1 2        drop all packets from node 1 to node 2, but not those from 2 to 1
#   bash scripts/cluster.sh loss 5            drop 5 % of the packets
#   bash scripts/cluster.sh delay 20 10       delay packets by 20 ms, plus up to 10 ms at random
#   bash scripts/cluster.sh heal              undo all of this
#
# State, logs, and data are in $DIR (target/cluster). `up` uses the variables NODES (3), BASE_PORT (7400), and BEACHD_FLAGS. The script stops only
# processes that it started.
set -euo pipefail
. "$(dirname "$0")/lib/launch.sh"
cd "$ROOT"
DIR=${DIR:-target/cluster}
BIN=${BIN:-target/release}
# beachd warns about unknown variables that look like its settings.
export -n BEACHD_BIN BEACHD_FLAGS
NETWORK=10.77.0
trap - EXIT # the nodes outlive this script, so their process ids are in files

up_already() { [ -e "$DIR/nodes" ]; }
need_cluster() { up_already || { say "there is no cluster in $DIR: run \`bash scripts/cluster.sh up\` first"; exit 1; }; }
nodes() { seq 1 "$(cat "$DIR/nodes")"; }
netns() { [ "$(cat "$DIR/mode")" = netns ]; }
namespace() { echo "beach-$(cat "$DIR/tag")-$1"; }
need_node() { case "${1:-}" in ''|*[!0-9]*) usage ;; esac; [ -d "$DIR/n$1" ] || { say "there is no node $1"; exit 2; }; }
pid_of() { cat "$DIR/n$1/pid" 2>/dev/null || true; }
# Whether the process runs and is a node of this cluster: the pid may belong to another process by now.
alive() { local pid; pid=$(pid_of "$1"); [ -n "$pid" ] && command_of "$pid" 2>/dev/null | grep -aqF "$DIR/n$1/data"; }
command_of() { if [ -d /proc/self ]; then cat "/proc/$1/cmdline"; else ps -ww -p "$1" -o command=; fi; }
client_address() { if netns; then echo "$NETWORK.$1:7400"; else echo "127.0.0.1:$(($(cat "$DIR/base") + 10 * $1))"; fi; }
peer_address() { if netns; then echo "$NETWORK.$1:7401"; else echo "127.0.0.1:$(($(cat "$DIR/base") + 10 * $1 + 1))"; fi; }
http_address() { if netns; then echo "$NETWORK.$1:7402"; else echo "127.0.0.1:$(($(cat "$DIR/base") + 10 * $1 + 2))"; fi; }
list() { local n out=; for n in $(nodes); do out+="${out:+,}$($1 "$n")"; done; echo "$out"; }
inside() { # NODE CMD…: runs the command in the node's namespace; node 0 is the namespace of clients
  local node=$1; shift
  if netns; then ip netns exec "$(namespace "$node")" "$@"; else "$@"; fi
}
become_node() { # N: replaces this shell, so that the node has its pid
  local n=$1 flags inside=()
  read -r -a flags <<< "$(cat "$DIR/flags")"
  if netns; then inside=(ip netns exec "$(namespace "$n")") flags+=(--insecure); fi # the network is private
  member_flags beachd "$n" "$(client_address "$n")" $(list peer_address | tr , ' ')
  # Before bash 4.4, an empty array counts as unset.
  exec ${inside[@]+"${inside[@]}"} "$BIN/beachd" --data-dir "$DIR/n$n/data" --cluster-id cluster-sh "${MEMBER_FLAGS[@]}" --http "$(http_address "$n")" \
    ${flags[@]+"${flags[@]}"} >> "$DIR/n$n/out"
}
start_node() {
  alive "$1" && { say "node $1 is running (pid $(pid_of "$1"))"; return 0; }
  : > "$DIR/n$1/out"
  launch "$DIR/n$1/log" become_node "$1"
  echo $! > "$DIR/n$1/pid"
  wait_for "node $1" alive "$1" # false until the shell has executed the program
}
signal() { alive "$2" || { say "node $2 is not running"; return 1; }; kill "-$1" "$(pid_of "$2")"; }
wait_gone() {
  local _
  for _ in $(seq 300); do alive "$1" || { rm -f "$DIR/n$1/pid"; return 0; }; sleep 0.1; done
  say "node $1 (pid $(pid_of "$1")) has not stopped within 30 s"; return 1
}
need_curl() { command -v curl > /dev/null || { say "curl is missing: it is needed to check whether the nodes are ready"; exit 1; }; }
# Another cluster may answer on these ports. A node that has printed its `ready` line has bound them itself.
ready() { [ -s "$DIR/n$1/out" ] && alive "$1" && inside 0 curl -sf --max-time 2 "http://$(http_address "$1")/readyz"; }
switch() { # sends one command to the switch and prints the reply
  netns || { say "$1 needs network namespaces: run \`down\`, then \`NETNS=1 bash scripts/cluster.sh up\` as root"; exit 2; }
  python3 - "$DIR/switch.sock" "$*" <<'PY'
import os, socket, sys
s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
s.bind(""); s.settimeout(5); s.connect(sys.argv[1]); s.send(sys.argv[2].encode())
answer = s.recv(4096).decode(); print(answer); sys.exit(answer.startswith("error"))
PY
}

case "${1:-}" in
  up)
    up_already && { say "$DIR already has a cluster: run \`down\` first, or \`start N\` for a single node"; exit 1; }
    need_curl
    if [ ! -x "$BIN/beachd" ] || [ ! -x "$BIN/beachctl" ]; then
      if [[ $BIN = *target/debug ]]; then cargo build; else cargo build --release --workspace --bins; fi
    fi
    mkdir -p "$DIR"; DIR=$(realpath "$DIR")
    count=${NODES:-3}
    echo "${BASE_PORT:-7400}" > "$DIR/base"; echo "${BEACHD_FLAGS:-}" > "$DIR/flags"; echo "$$" > "$DIR/tag"
    for n in $(seq 1 "$count"); do mkdir -p "$DIR/n$n"; done
    if [ -n "${NETNS:-}" ]; then
      [ "$(id -u)" = 0 ] || { say "NETNS=1 requires root"; exit 1; }
      echo netns > "$DIR/mode"; echo "$count" > "$DIR/nodes"
      spaces=(); for n in $(seq 1 "$count") 0; do ip netns add "$(namespace "$n")"; spaces+=("$(namespace "$n")"); done
      launch "$DIR/switch.out" python3 scripts/lib/netswitch.py "$DIR" "$NETWORK" "${spaces[@]}"
      echo $! > "$DIR/switch.pid"
      wait_for "the switch" test -S "$DIR/switch.sock"
    else
      echo loopback > "$DIR/mode"; echo "$count" > "$DIR/nodes"
    fi
    for n in $(nodes); do start_node "$n"; done
    for n in $(nodes); do wait_for "node $n" ready "$n"; done
    echo "up: endpoints $(list client_address)" ;;
  start) need_cluster; need_node "${2:-}"; need_curl; DIR=$(realpath "$DIR"); start_node "$2"; wait_for "node $2" ready "$2" ;;
  stop) need_cluster; need_node "${2:-}"; DIR=$(realpath "$DIR"); signal TERM "$2"; wait_gone "$2" ;;
  kill) need_cluster; need_node "${2:-}"; DIR=$(realpath "$DIR"); signal KILL "$2"; wait_gone "$2" ;;
  pause) need_cluster; need_node "${2:-}"; DIR=$(realpath "$DIR"); signal STOP "$2" ;;
  resume) need_cluster; need_node "${2:-}"; DIR=$(realpath "$DIR"); signal CONT "$2" ;;
  status) need_cluster; DIR=$(realpath "$DIR"); inside 0 "$BIN/beachctl" --endpoints "$(list client_address)" status ;;
  ctl) need_cluster; DIR=$(realpath "$DIR"); shift; inside 0 "$BIN/beachctl" --endpoints "$(list client_address)" "$@" ;;
  run) need_cluster; DIR=$(realpath "$DIR"); shift; inside 0 "$@" ;;
  endpoints) need_cluster; DIR=$(realpath "$DIR"); list client_address ;;
  pid) need_cluster; need_node "${2:-}"; DIR=$(realpath "$DIR"); alive "$2" && pid_of "$2" ;;
  partition)
    need_cluster; DIR=$(realpath "$DIR"); shift
    IFS=' |' read -r -a groups <<< "$*"
    [ ${#groups[@]} -ge 2 ] || usage
    for a in "${groups[@]}"; do for b in "${groups[@]}"; do
      [ "$a" = "$b" ] && continue
      for from in ${a//,/ }; do for to in ${b//,/ }; do switch cut "$from" "$to" > /dev/null; done; done
    done; done
    switch show ;;
  oneway) need_cluster; DIR=$(realpath "$DIR"); [ $# = 3 ] || usage; switch cut "$2" "$3" ;;
  loss|delay|heal) need_cluster; DIR=$(realpath "$DIR"); switch "$@" ;;
  down)
    need_cluster; DIR=$(realpath "$DIR")
    for n in $(nodes); do alive "$n" && { kill -CONT "$(pid_of "$n")"; kill -TERM "$(pid_of "$n")"; }; done
    for n in $(nodes); do alive "$n" || continue; wait_gone "$n" || { kill -9 "$(pid_of "$n")"; wait_gone "$n"; }; done
    if netns; then
      switch stop > /dev/null || true
      for n in $(nodes) 0; do ip netns del "$(namespace "$n")" || true; done
    fi
    rm -f "$DIR/nodes" "$DIR/mode" "$DIR/tag" "$DIR/switch.pid"
    if [ "${2:-}" = --wipe ]; then rm -rf "$DIR"; fi ;;
  *) usage ;;
esac
