# shellcheck shell=bash
# The commands for the experiments of docs/guide. Load them into bash with `source scripts/lab.sh`.
# They run the programs in target/release, or with the argument `debug` those in target/debug.
#
# The experiments use only the directory target/lab and the ports 7300 to 7332, which no default
# setting uses.

CHECKOUT=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
LAB=$CHECKOUT/target/lab
LAB_BIN=$CHECKOUT/target/release
[ "${1:-}" != debug ] || LAB_BIN=$CHECKOUT/target/debug # without an argument, $1 is that of the calling script
PATH=$LAB_BIN:$PATH
unset "${!BEACHD_@}" "${!BEACHCTL_@}" # settings for another database
export BEACHCTL_ENDPOINTS=127.0.0.1:7300

new_lab() { # ends the last experiment, and enters an empty directory
  end_lab && mkdir -p "$LAB" && cd "$LAB" || return
}

end_lab() { # stops all nodes, and removes their data
  stop KILL
  [ -z "${anna:-}" ] || kill -CONT "$anna" 2> /dev/null || true # the paused client of chapter 8 then exits
  [ ! -e "$LAB/cluster/nodes" ] || cluster down || return
  cd "$CHECKOUT" && rm -rf "$LAB"
}

await() { # COMMAND…: repeats the command until it succeeds, for at most a minute
  local end=$((SECONDS + 60))
  until eval "$*" > /dev/null 2>&1; do
    [ $SECONDS -lt $end ] || { echo "await: this command still fails after a minute: $*" >&2; return 1; }
    sleep 0.1
  done
}

exercise() { python3 "$CHECKOUT/scripts/exercise.py" "$@"; }

# A single node. Its data is in ./data, and its messages are in ./beachd.log.

start() { # FLAGS…
  stop TERM
  cd "$LAB" || return
  BEACHCTL_ENDPOINTS=127.0.0.1:7300
  : > beachd.log
  beachd --data-dir data --listen 127.0.0.1:7300 --peer-listen 127.0.0.1:7301 --http 127.0.0.1:7302 "$@" >> beachd.log 2>&1 &
  echo $! > beachd.pid
  disown
  await "! is_running || { grep '^beachd ready' beachd.log && curl -sf 127.0.0.1:7302/readyz; }" || return
  is_running || { tail -1 beachd.log; return 1; }
}

directory_of() { # PID: a path to the working directory of the process
  if [[ $OSTYPE = darwin* ]]; then
    lsof -a -p "$1" -d cwd -Fn | sed -n 's/^n//p'
  else
    echo "/proc/$1/cwd"
  fi
}

is_running() { # the id may belong to a different process by now
  [ -e "$LAB/beachd.pid" ] && [ "$(directory_of "$(< "$LAB/beachd.pid")")" -ef "$LAB" ]
}

stop() { # SIGNAL
  is_running || return 0
  kill "-${1:-TERM}" "$(< "$LAB/beachd.pid")"
  # The node holds this lock until it has ended. macOS has no flock command.
  python3 -c 'import fcntl, sys; fcntl.flock(open(sys.argv[1], "a"), fcntl.LOCK_EX)' "$LAB/data/LOCK"
  await '! nc -z 127.0.0.1 7300'
}

flush() { # a checkpoint begins with a flush; the copy itself is not needed
  beachctl checkpoint flushed > /dev/null && rm -r "$LAB/data/flushed"
}

# Three nodes. Node N has the port 73N0. Its data is in ./cluster/nN/data, and its messages are in
# ./cluster/nN/log.

cluster() { # a command of scripts/cluster.sh; a long election timeout leaves time to write to an isolated leader
  BEACHCTL_ENDPOINTS=127.0.0.1:7310,127.0.0.1:7320,127.0.0.1:7330
  BIN=$LAB_BIN NODES='' NETNS='' DIR=$LAB/cluster BASE_PORT=7300 BEACHD_FLAGS='--election-timeout 3s' bash "$CHECKOUT/scripts/cluster.sh" "$@"
}

find_leader() { # sets $leader to the number of the leader, and $a and $b to those of the followers
  leader=$(beachctl member list --timeout 30s | awk '/leader/ { print $1 }')
  a=$((leader % 3 + 1))
  # shellcheck disable=SC2034 # the experiments use it
  b=$((a % 3 + 1))
}

on() { # N ARGUMENTS…: beachctl at node N, with enough time for an election
  command beachctl --endpoints "127.0.0.1:73${1}0" --timeout 30s "${@:2}"
}
