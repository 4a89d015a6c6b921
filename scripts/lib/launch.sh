# shellcheck shell=bash
# The launcher of the bash scripts: it starts servers, waits until they are ready, and stops them by process id when the script exits.
# launch.py does the same for Python. This file includes script.sh.

# shellcheck source=script.sh
. "$(dirname "${BASH_SOURCE[0]}")/script.sh"

LOG_OF=() # by process id, for each process that was launched and not yet reaped
WORK_DIR=

clean_up() { stop_all; [ -z "$WORK_DIR" ] || rm -rf "$WORK_DIR"; }
trap clean_up EXIT

make_work_dir() { # PARENT: sets WORK_DIR to a new directory, which is removed at exit
  mkdir -p "$1" && WORK_DIR=$(mktemp -d "$(realpath "$1")/work.XXXXXX")
}

# Processes

launch() { # LOG COMMAND…: runs the command in the background, and appends its output to LOG. $! is its process id
  "${@:2}" >> "$1" 2>&1 < /dev/null &
  LOG_OF[$!]=$1
}
reap() { # PID: waits until the process has ended, and returns its exit code
  local status=0
  wait "$1" 2> /dev/null || status=$?
  unset "LOG_OF[$1]"
  return $status
}
stop() { # SIGNAL PID…
  local pid
  for pid in "${@:2}"; do kill "-$1" "$pid" 2> /dev/null || true; done
  for pid in "${@:2}"; do reap "$pid" || true; done
}
stop_all() { stop TERM "${!LOG_OF[@]}"; }
fail_with_logs() { # MESSAGE
  local pid
  say "$*"
  for pid in "${!LOG_OF[@]}"; do
    echo "==> ${LOG_OF[pid]} <=="
    tail -n 15 "${LOG_OF[pid]}" || true
  done >&2
  exit 1
}
wait_for() { # WHAT PROBE…: repeats the probe until it succeeds. The script fails after a minute, or as soon as a launched process has ended
  local pid deadline=$((SECONDS + 60))
  while :; do
    for pid in "${!LOG_OF[@]}"; do
      kill -0 "$pid" 2> /dev/null || fail_with_logs "the process that writes ${LOG_OF[pid]} ended during the wait for $1"
    done
    if "${@:2}" > /dev/null 2>&1; then return 0; fi
    [ $SECONDS -lt $deadline ] || fail_with_logs "waited a minute for $1"
    sleep 0.05
  done
}

# Ports

# The ports are below the range for outgoing connections, which could otherwise take them before the servers do.
free_ports() { # COUNT: prints different ports, one on each line
  local used format port text count=0
  if [ -e /proc/net/tcp ]; then
    used=$(cat /proc/net/tcp*) format=':%04X '
  else
    used=$(netstat -an -p tcp) format='.%d '
  fi
  for port in $(seq 20000 31999 | LC_ALL=C sort -R); do
    # shellcheck disable=SC2059 # both formats are above
    printf -v text "$format" "$port"
    [[ $used != *$text* ]] || continue
    echo "$port"
    [ $((++count)) -lt "$1" ] || break
  done
}
is_listening() ( # ADDRESS
  exec 3<> "/dev/tcp/${1%:*}/${1##*:}"
)
answers_ok() ( # ADDRESS PATH: whether an HTTP request gets the status 200
  exec 3<> "/dev/tcp/${1%:*}/${1##*:}" && printf 'GET %s HTTP/1.0\r\n\r\n' "$2" >&3 && read -r -t 2 _ status _ <&3 && [ "$status" = 200 ]
)

# Servers. Each `start_` function begins new logs, and returns when its servers are ready. COMMAND is the program with any further flags.

start_beachd() { # LOG DATA COMMAND…: a single node, on ports that the system chooses. $! is its process id
  : > "$1"
  launch "$1" "${@:3}" --data-dir "$2" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0
  wait_for beachd grep -q '^beachd ready' "$1"
}
address_in() { # LOG listen|http: the address in the `ready` line of beachd
  sed -n "/^beachd ready/s/.* $2=\([^ ]*\).*/\1/p" "$1"
}

member_flags() { # beachd|etcd NUMBER CLIENT_ADDRESS PEER_ADDRESS…: sets MEMBER_FLAGS for the node that has the NUMBER-th peer address
  local kind=$1 number=$2 client=$3 peers=("${@:4}") scheme='' members='' i
  [ "$kind" != etcd ] || scheme=http://
  for i in "${!peers[@]}"; do members+=${members:+,}$((i + 1))=$scheme${peers[i]}; done
  if [ "$kind" = etcd ]; then
    MEMBER_FLAGS=(--name "$number" --{listen,advertise}-client-urls="$scheme$client" --{listen,initial-advertise}-peer-urls="$scheme${peers[number - 1]}")
  else
    MEMBER_FLAGS=(--node-id "$number" --listen "$client" --peer-listen "${peers[number - 1]}")
  fi
  MEMBER_FLAGS+=(--initial-cluster "$members")
}
start_cluster() { # beachd|etcd SIZE LOG_DIR DATA_DIR COMMAND…: sets ENDPOINTS to the client addresses, with commas between them
  local kind=$1 size=$2 logs=$3 data=$4 addresses path=/health probe_flag=--listen-metrics-urls=http:// i
  read -r -a addresses <<< "$(free_ports $((3 * size)) | sed 's/^/127.0.0.1:/' | tr '\n' ' ')"
  local clients=("${addresses[@]:0:size}") peers=("${addresses[@]:size:size}") probes=("${addresses[@]:2*size}")
  [ "$kind" = etcd ] || path=/readyz probe_flag=--http=
  for i in "${!clients[@]}"; do
    member_flags "$kind" $((i + 1)) "${clients[i]}" "${peers[@]}"
    MEMBER_FLAGS+=("$probe_flag${probes[i]}")
    : > "$logs/$kind$((i + 1)).log"
    launch "$logs/$kind$((i + 1)).log" "${@:5}" --data-dir "$data/$((i + 1))" "${MEMBER_FLAGS[@]}"
  done
  for i in "${!probes[@]}"; do wait_for "node $((i + 1))" answers_ok "${probes[i]}" $path; done
  ENDPOINTS=$(IFS=,; echo "${clients[*]}")
}
start_listener() { # LOG COMMAND…: any other server, such as Valkey. A free port replaces `{port}` in the command. Sets ENDPOINTS
  local port command=("${@:2}")
  port=$(free_ports 1)
  ENDPOINTS=127.0.0.1:$port
  : > "$1"
  launch "$1" "${command[@]//\{port\}/$port}"
  wait_for "${2##*/}" is_listening "$ENDPOINTS"
}

# Namespaces of Linux, for programs that need fixed ports

need_namespaces() {
  need ip unshare
  isolated true || cannot_run "this user may not create a network namespace"
}
# The namespaces have only a loopback interface, and their end kills every process in them. The command may be an exported function.
isolated() { # COMMAND…
  # shellcheck disable=SC2016 # the inner shell expands it
  unshare --map-root-user --net --mount --pid --kill-child \
    bash -euo pipefail -c '. "$1"; ip link set lo up; "${@:2}"' "$SCRIPT" "$ROOT/scripts/lib/launch.sh" "$@"
}
