#!/usr/bin/env bash
# kube.sh: measures beachd and etcd under the calls of kube-apiserver (loadgen/kube).
#
#   bash scripts/bench/kube.sh compare
#       Both servers create, update, count, list, and watch 200,000 objects, and compact their
#       history. The servers alternate. The table has medians, and medians of the ratios within a
#       round. This needs about 4 GB of disk space. The phase list_stream needs etcd 3.7 or later.
#   PHASES='update_* count_pods' SERVERS=beachd ROUNDS=1 bash scripts/bench/kube.sh compare
#       Only these phases run after the creates. An unknown name prints the list of phases.
#   MEMBERS=3 TLS=1 PHASES='update_*' bash scripts/bench/kube.sh compare
#       Each side is a cluster with mutual TLS for clients and peers. The client knows all members.
#       CPU time, memory, and disk space are their sums. No member is restarted.
#   bash scripts/bench/kube.sh sustained
#       beachd stores a million objects in a cgroup of 2 GiB, and 100,000 nodes renew their leases
#       10,000 times per second. The table has a row for each of six intervals of five minutes. A
#       compaction follows each interval. Finally, the watchers pause for 30 s and catch up.
#   OBJECTS=8000000 bash scripts/bench/kube.sh large
#       beachd stores the objects in key order, and then serves random gets and a count.
#   bash scripts/bench/kube.sh crowd
#       Three members with TLS restart in turn, under 2,000 watching clients (-crowd) and 100 small
#       puts per second. After each restart, 50 new clients (-lists) each list 20 MiB. The exit code
#       is 1 if beachd closes a connection or changes its leader other than by a restart, loses or
#       repeats an event, or does not serve a list or a watcher within a minute (-patience).
#   MEMORY=512M SERVERS=beachd bash scripts/bench/kube.sh crowd
#       Each member has its own cgroup with this limit.
#   bash scripts/bench/kube.sh saturation
#       More and more clients list 20 MiB, and then update pods. The fewest clients that reach 90 %
#       of the best rate saturate the server. The last step has ten times as many.
#   bash scripts/bench/kube.sh small
#       Three members with TLS, each in a cgroup of 128 MiB, hold 500,000 objects (2 GB). They serve
#       updates and watches, a paged list, a backup, a snapshot, the replacement of a member, and an
#       overload. The run fails if a member is killed. It needs about 12 GB of disk space.
#
# Variables, with their defaults for compare, sustained, and large:
#   OBJECTS       200000, 1000000, none     objects of 4 KiB
#   SERVERS       "beachd etcd", beachd, beachd
#   ROUNDS        5, 1, 1
#   MEMORY        none, 2G, none            the limit of a new cgroup that holds only the server
#   SECONDS_EACH  3, unused, 20             the length of each phase of paced writes or random gets
#   B (target/release), BEACHD (B/beachd), ETCD (etcd), OUT (target/kube/MODE)
# crowd and saturation run one round on both servers with 5,120 objects. SECONDS_EACH (1.5) is the
# length of a step of saturation. TLS needs etcd 3.5 or later.
# Arguments after the mode are flags of loadgen/kube, such as `-interval 1m -intervals 4` or
# `-json` for objects that compress. See loadgen/kube/main.go.
#
# beachd has its default settings, and so has etcd in a crowd. Otherwise, etcd has kubeadm's
# settings and a quota of 8 GiB. OUT gets table.md, and ROUND.SERVER.tsv with each figure as soon as
# it is measured. Lost, repeated, or reordered events fail the run. The script needs python3 and the
# Debian packages golang-go and golang-etcd-server-dev, and it exits with 3 without them.
set -euo pipefail
. "$(dirname "$0")/../lib/cgroup.sh"
cd "$ROOT"
help_if_asked "$@"

mode=${1:-} flags=("${@:2}")
case $mode in
  compare) : "${OBJECTS:=200000}" "${SERVERS:=beachd etcd}" "${ROUNDS:=5}" ;;
  sustained) : "${OBJECTS:=1000000}" "${MEMORY:=2G}"; flags=(-nodes 100000 "${flags[@]}") ;;
  large) : "${OBJECTS:?set it to the number of objects of 4 KiB}" "${SECONDS_EACH:=20}" ;;
  crowd)
    : "${OBJECTS:=5120}" "${SERVERS:=beachd etcd}" "${MEMBERS:=3}" "${TLS:=1}"
    flags=(-patience 1m "${flags[@]}")
    ;;
  saturation) : "${OBJECTS:=5120}" "${SERVERS:=beachd etcd}" "${SECONDS_EACH:=1.5}" ;;
  small)
    : "${OBJECTS:=500000}" "${MEMORY:=128M}" "${MEMBERS:=3}" "${TLS:=1}"
    flags=(-patience 10m -updates 0.1 -beachctl "${B:-target/release}/beachctl" "${flags[@]}")
    ;;
  *) usage ;;
esac
: "${SERVERS:=beachd}" "${ROUNDS:=1}" "${MEMORY:=none}" "${SECONDS_EACH:=3}" "${PHASES:=*}"
: "${BEACHD:=${B:-target/release}/beachd}" "${ETCD:=etcd}" "${OUT:=target/kube/$mode}"
: "${MEMBERS:=1}" "${TLS:=0}"
[[ $ROUNDS =~ ^[1-9][0-9]*$ && $MEMBERS = [135] && $TLS = [01] ]] || usage
read -ra servers <<< "$SERVERS"

need go python3
[ -d /usr/share/gocode/src/go.etcd.io/etcd ] || cannot_run "golang-etcd-server-dev is missing"
columns=()
for server in "${servers[@]}"; do
  case $server in
    beachd) need "$BEACHD"; columns+=("$("$BEACHD" --version | sed -n 1p)") ;;
    etcd) need "$ETCD"; columns+=("$("$ETCD" --version | sed -n 's/^etcd Version:/etcd/p')") ;;
    *) usage ;;
  esac
done
if [ "$MEMORY" != none ]; then
  bytes=$(numfmt --from=iec "$MEMORY")
  if [[ $mode = crowd || $mode = small ]]; then
    for _ in $(seq "$MEMBERS"); do
      make_cgroup "$bytes" || cannot_run "this machine permits no memory cgroup"
    done
  elif ! make_cgroup "$bytes"; then
    say "this machine permits no memory cgroup, so the server runs WITHOUT the limit of $MEMORY"
    MEMORY=none
  fi
fi
ulimit -n hard # Each client has its own connection.
make_work_dir "$OUT"
rm -f "$OUT"/*.tsv "$OUT/table.md"
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$WORK_DIR/kube" ./loadgen/kube

beachd_tls=() etcd_tls=() tls_flags=()
if [ "$TLS" = 1 ]; then
  certs=$WORK_DIR/certs
  bash scripts/certs.sh "$certs" > /dev/null
  tls_flags=(-certs "$certs")
  beachd_tls=(--tls-cert="$certs/server.pem" --tls-key="$certs/server.key"
    --peer-tls-cert="$certs/node.pem" --peer-tls-key="$certs/node.key"
    --{tls-client,peer-tls}-ca="$certs/ca.pem")
  # etcd verifies the addresses of its peers, and only server.pem contains them.
  etcd_tls=(--{,peer-}cert-file="$certs/server.pem" --{,peer-}key-file="$certs/server.key"
    --peer-client-cert-file="$certs/node.pem" --peer-client-key-file="$certs/node.key"
    --{,peer-}client-cert-auth --{,peer-}trusted-ca-file="$certs/ca.pem" --enable-grpc-gateway=false)
fi

etcd_flag() { # NAME: prints the flag, which is experimental in older versions
  if [[ $("$ETCD" --help 2>&1) = *" --$1"* ]]; then echo "--$1"; else echo "--experimental-$1"; fi
}
set_command() { # SERVER
  command=("$BEACHD" "${beachd_tls[@]}")
  [ "$1" = etcd ] || return 0
  command=("$ETCD" "${etcd_tls[@]}")
  [ "$TLS" = 0 ] || command+=("$(etcd_flag peer-skip-client-san-verification)")
  [ "$mode" != crowd ] || return 0
  command+=(--snapshot-count 10000 --quota-backend-bytes $((8 << 30)))
  command+=("$(etcd_flag watch-progress-notify-interval)=5s")
}
run_server() { # ROUND SERVER
  local figures=$OUT/$1.$2.tsv command
  say "round $1 of $2 writes $figures; the load average is $(cut -d' ' -f1 /proc/loadavg)"
  set_command "$2"
  if ! "$WORK_DIR/kube" -server "$2" -members "$MEMBERS" -dir "$WORK_DIR/data" -logs "$OUT" \
    -cgroups "${CGROUPS[*]}" -cgroup-usage "$CGROUP_USAGE" -objects "$OBJECTS" -seconds "$SECONDS_EACH" \
    -phases "$PHASES" "${tls_flags[@]}" "${flags[@]}" "$mode" "${command[@]}" > "$figures"; then
    ! was_out_of_memory || say "the kernel killed the server at the limit of $MEMORY"
    say "the run failed; its figures are in $figures, and the server's log is in $OUT"
    exit 1
  fi
  rm -rf "$WORK_DIR/data"
}

for ((round = 1; round <= ROUNDS; round++)); do
  for i in "${!servers[@]}"; do
    run_server "$round" "${servers[(i + round - 1) % ${#servers[@]}]}"
  done
done
{
  echo "$mode: OBJECTS=$OBJECTS ROUNDS=$ROUNDS MEMORY=$MEMORY MEMBERS=$MEMBERS TLS=$TLS PHASES='$PHASES' ${flags[*]}"
  python3 -B scripts/bench/kube_table.py "$OUT" "${columns[@]}"
} | tee "$OUT/table.md"
