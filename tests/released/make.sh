#!/usr/bin/env bash
# make.sh: makes the data directories of a release, NAME.tar.gz, which tests/black_box/released.rs opens with the present programs.
#
#   sudo bash tests/released/make.sh BIN NAME      BIN: the directory of the release's programs, examples/embedded among them
#
# It takes root, for a network of its own: the nodes listen on the default ports, and know each other by names that exist nowhere else.
set -euo pipefail
# shellcheck source=scripts/lib/launch.sh
. "$(dirname "$0")/../../scripts/lib/launch.sh"
[ $# = 2 ] || usage
BIN=$(realpath "$1") NAME=$2 HERE=$(realpath "$(dirname "$0")")
if [ -z "${WORK:-}" ]; then
  make_work_dir "${TMPDIR:-/tmp}"
  WORK=$WORK_DIR unshare --kill-child --pid --fork --mount-proc --net --mount bash "$0" "$BIN" "$NAME"
  exit
fi

ip link set lo up
printf '127.0.0.1 localhost n1.invalid n2.invalid n3.invalid\n' > "$WORK/hosts"
mount --bind "$WORK/hosts" /etc/hosts
cd "$WORK"
mkdir kept
declare -a pids

start() { # DIR PORT SETTING…
  local dir=$1 port=$2; shift 2
  launch "${dir##*/}.log" "$BIN/beachd" --data-dir "$dir" --listen "127.0.0.1:$port" --peer-listen "127.0.0.1:$((port + 1))" \
    --http "127.0.0.1:$((port + 2))" --memtable-size "${memtable:-1MiB}" --segment-size 32MiB "$@"
  pids[port]=$!
}
ready() { # PORT…
  local port
  for port; do wait_for "the node on port $port" answers_ok "127.0.0.1:$((port + 2))" /readyz; done
}
crash() { # PORT…: the end of the log is in no sstable
  local port
  for port; do stop KILL "${pids[port]}"; done
}
ctl() { "$BIN/beachctl" --endpoints "${at:?}" --timeout 30s "$@" >> said; }
rows() { # PREFIX FIRST LAST WORD: lines of KEY<TAB>VALUE, 4 KB each
  seq -f "$1%03g" "$2" "$3" | awk -v word="$4" '{ value = $1; while (length(value) < 4000) value = value " " word; print $1 "\t" value }'
}
fill() { # tables in two levels, deletes of each kind, a session, and a log that is not flushed
  rows old/ 1 300 first | ctl load --tsv -
  ctl compact
  rows old/ 100 250 second | ctl load --tsv -
  ctl scan --limit 1 # a page of a scan that may go on: what it sees is kept, and so are the range deletes
  ctl delete-range old/010 old/090
  ctl del old/001
  rows new/ 1 600 third | ctl load --tsv -
  ctl --exactly-once put session once
  ctl put --escapes 'bytes \x00\xff' '\x00\x01\xfe\xff'
  ctl put empty ''
  ctl delete-range new/010 new/020
  ctl put unflushed yes
}
scan() { # DIR NODE SETTING…: what the release finds in a copy of the directory
  local dir=$1; shift
  cp -r --sparse=always "kept/$dir" copy
  start copy 7400 --auth off "$@"; ready 7400
  at=127.0.0.1:7400
  "$BIN/beachctl" --timeout 30s scan --hex > "kept/$dir.scan"
  crash 7400
  rm -r copy
}
pack() { # DIR ARCHIVE
  mkdir -p sparse
  cp -r --sparse=always "$1" sparse # the log's zeros take no space
  tar --create --sparse --owner=0 --group=0 --sort=name -C sparse "$1" | gzip -9 > "$2"
}

# One node, whose clients must log in, and a checkpoint of it.
at=127.0.0.1:7400
start kept/alone 7400; ready 7400
"$BIN/beachctl" user add root --admin > kept/root.token
"$BIN/beachctl" user add app --read new/ > kept/app.token
fill
ctl checkpoint copy
ctl --user root --token-file kept/root.token auth enable
ctl --user root --token-file kept/root.token put 'only in the log' yes
crash 7400
mv kept/alone/copy kept/checkpoint
scan alone

# Two of three nodes. The third one has given up its data, and is to come back with a new incarnation.
members=1=n1.invalid:7411,2=n2.invalid:7421,3=n3.invalid:7431
at=127.0.0.1:7410,127.0.0.1:7420,127.0.0.1:7430
for node in 1 2 3; do
  start "kept/member-$node" "74${node}0" --node-id "$node" --cluster-id three --initial-cluster "$members" --compression lz4
done
ready 7410 7420 7430
fill
crash 7410 7420 7430
"$BIN/beachd" rejoin --data-dir kept/member-3 --yes >> said
rm -r kept/member-3/damaged-*

# An embedded database. The third run ends in the middle of its flush.
"$BIN/embedded" kept/embedded >> said
"$BIN/embedded" kept/embedded >> said
cp -r --sparse=always kept/embedded kept/embedded-closed
strace -f -o /dev/null -e inject=sync_file_range:signal=SIGKILL:when=1 "$BIN/embedded" kept/embedded >> said || true

# One node with old versions, leases, roles, and an alarm. The first half is in tables, and the second half only in the log.
call() { curl -sf "127.0.0.1:7400/v3/$1" -d "$2" -H "Authorization: ${token:-}"; } # PATH REQUEST
keep() { # PATH REQUEST
  local response
  response=$(call "$1" "$2")
  printf '%s\t%s\t%s\n' "$1" "$2" "$response" >> "$calls"
}
compact() {
  ctl compact
  until "$BIN/beachctl" --endpoints "$at" --json stats | grep -q '"compaction_asked_for":false'; do sleep 0.1; done
}
etcd() { etcdctl --endpoints 127.0.0.1:7400 "$@" >> said; }
features() { # NAME LEASE
  call lease/grant "{\"ID\": $2, \"TTL\": 86400}" >> said
  etcd put "$1/changed" first; etcd put "$1/changed" second
  etcd put "$1/deleted" first; etcd del "$1/deleted"
  etcd put "$1/leased" held --lease "$2"
  etcd user add "$1:password-of-$1"; etcd role add "$1"; etcd user grant-role "$1" "$1"
  etcd role grant-permission "$1" readwrite --prefix "$1/"
}
at=127.0.0.1:7400 calls=kept/history.calls
start kept/history 7400; ready 7400
features flushed 1
compact
features logged 2
call maintenance/alarm '{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 7}' >> said
last=$(call kv/range '{"key": "AA=="}' | grep -oP '"revision":"\K[0-9]+')
for revision in $(seq 2 "$last"); do keep kv/range "{\"key\": \"AA==\", \"range_end\": \"AA==\", \"revision\": $revision}"; done
for lease in 1 2; do keep lease/timetolive "{\"ID\": $lease, \"keys\": true}"; done
for name in flushed logged; do keep auth/user/get "{\"name\": \"$name\"}"; keep auth/role/get "{\"role\": \"$name\"}"; done
keep maintenance/alarm '{}'
crash 7400
cp -r --sparse=always kept/history copy # a checkpoint flushes the log
start copy 7400; ready 7400
ctl checkpoint "$WORK/kept/history-checkpoint"
crash 7400
rm -r copy

# One node after two splits. Region 2 has moved to another node, and region 3 is still here.
memtable=4MiB start kept/split 7400 --cluster-id shore; ready 7400
ctl put anchor 'before the split'; ctl put mast 'before the split'
ctl region split y --yes
start other 8500 --node-id 2 --cluster-id shore.2 --join
wait_for "the other node" is_listening 127.0.0.1:8502
ctl region move 2 --from 1 --to 2 --peer 127.0.0.1:8501
ctl region split m --yes
ctl put buoy 'after the split'; ctl put net 'after the split'
crash 7400 8500

# One node that was restored from a snapshot of etcd, and a backup of it. The passwords from etcd
# have bcrypt hashes. Again, the first half is in tables, and the second half only in the log.
launch etcd.log env etcd --data-dir etcd-data --{listen,advertise}-client-urls=http://127.0.0.1:7400
wait_for etcd answers_ok 127.0.0.1:7400 /health
etcd user add root:password-of-root; etcd user grant-role root root; etcd put from-etcd yes
etcd auth enable
etcd --user root:password-of-root snapshot save etcd.snapshot
stop_all
"$BIN/beachd" restore --from etcd.snapshot --data-dir kept/imported --no-start >> said
log_in() { # USER
  token=$(token='' call auth/authenticate "{\"name\": \"$1\", \"password\": \"password-of-$1\"}" |
    grep -oP '"token":"\K[^"]+')
}
newer_features() { # NAME PORT: a login token, a slow hash, a lease with a base, and a planned member
  local lease
  etcd user add "$1:password-of-$1"; etcd user grant-role "$1" root
  log_in "$1"
  lease=$(call lease/grant '{"TTL": 86400}' | grep -oP '"ID":"\K[0-9]+')
  etcd put "$1/changed" first; etcd put "$1/changed" second
  etcd put "$1/leased" held --lease "$(printf %x "$lease")"
  etcd put "$1/deleted" first; etcd del --prefix "$1/deleted"
  call cluster/member/add "{\"peerURLs\": [\"http://127.0.0.1:$2\"], \"isLearner\": true}" >> said
  keep lease/timetolive "{\"ID\": $lease, \"keys\": true}"
  keep auth/user/get "{\"name\": \"$1\"}"
}
calls=kept/imported.calls
printf password-of-root > root.password
export ETCDCTL_USER=root:password-of-root BEACHCTL_USER=root BEACHCTL_TOKEN_FILE=root.password
start kept/imported 7400; ready 7400
register() { # USER COUNT: sessions of a new user, who may begin 1,024 at once
  "$BIN/beachctl" user add "$1" --admin > "$1.token"
  seq "$2" | xargs -P 16 -n 1 "$BIN/beachctl" --timeout 30s --user "$1" --token-file "$1.token" --exactly-once put session >> said
}
register one 1024; register two 1023 # With the next session, the leader turns on session shares.
newer_features flushed 1
compact
ctl --exactly-once put session once
newer_features logged 2
last=$(call kv/range '{"key": "AA=="}' | grep -oP '"revision":"\K[0-9]+')
for revision in $(seq $((last - 10)) "$last"); do keep kv/range "{\"key\": \"AA==\", \"range_end\": \"AA==\", \"revision\": $revision}"; done
keep cluster/member/list '{}'
crash 7400
cp -r --sparse=always kept/imported copy # a backup flushes the log
start copy 7400; ready 7400
ctl backup kept/imported.backup
crash 7400
rm -r copy
unset ETCDCTL_USER BEACHCTL_USER BEACHCTL_TOKEN_FILE token

# Two restored nodes. One has never run, so the entry that begins its new history is only in the log. The other has flushed this entry,
# and was killed after a put.
"$BIN/beachd" restore --from kept/history-checkpoint --data-dir kept/restored-unstarted --cluster-id new --no-start >> said
cp -r --sparse=always kept/restored-unstarted kept/restored-killed
first_start() { # DIR NAME
  calls=kept/$2.calls
  start "$1" 7400 --cluster-id new; ready 7400
  keep maintenance/alarm '{"action": "DEACTIVATE", "alarm": "NOSPACE", "memberID": 7}'
  keep kv/put '{"key": "YWZ0ZXI=", "value": "aXQ="}'
  keep kv/range '{"key": "AA==", "range_end": "AA=="}'
  crash 7400
}
first_start kept/restored-killed restored

# A first start reads the clock again, so only a fixed jump shows how far the restore's entry skips.
cp -r --sparse=always kept/restored-unstarted kept/jumped
"$BIN/beachd" recover --data-dir kept/jumped --force-new-cluster --yes --revision-jump 5000 >> said
cp -r --sparse=always kept/jumped copy
first_start copy jumped
rm -r copy

# One node with a timeline, and a user whose name is not ASCII. Its keys are also in an export, and
# in a snapshot in etcd's format.
start kept/timeline 7400; ready 7400
for half in flushed logged; do
  printf 'put a %s\nput b %s\n' $half $half | ctl batch -
  sleep 2 # for the time mark
  [ $half = logged ] || compact
done
"$BIN/beachctl" --json history a --times > kept/timeline.history
ctl put leased yes --ttl 24h
"$BIN/beachctl" export > kept/timeline.export
etcd snapshot save without-users.snapshot
etcd user add 'Zoë Strand:password'
etcd snapshot save kept/timeline.snapshot
crash 7400

# Two of three members that have imported the directories of etcdutl. They have never met, so their
# data is still in a seed.
list=1=http://n1.invalid:7411,2=http://n2.invalid:7421,3=http://n3.invalid:7431
for node in 1 2; do
  flags=(--data-dir "kept/seed-$node" --name "$node" --initial-cluster "$list" --initial-advertise-peer-urls "http://n$node.invalid:74${node}1")
  etcdctl snapshot restore without-users.snapshot "${flags[@]}" >> said 2>&1
  launch seed.log "$BIN/beachd" etcd "${flags[@]}" --listen-peer-urls "http://127.0.0.1:74${node}1"
  wait_for "the import" test -e "kept/seed-$node/IDENTITY" -a -e "kept/seed-$node/member.etcd"
  wait_for "the member" answers_ok 127.0.0.1:2379 /version
  stop_all
done

# A restored node that waits for the other two nodes of its list.
"$BIN/beachd" restore --from kept/timeline.snapshot --data-dir kept/waiting --cluster-id three --initial-cluster "$members" --no-start >> said
start kept/waiting 7410 --cluster-id three --initial-cluster "$members"
plans_members() { [ "$("$BIN/beachctl" --endpoints 127.0.0.1:7410 member list | grep -c 'n[23].invalid')" = 2 ]; }
wait_for "the planned members" plans_members
crash 7410

# Two members that have saved their checksums at different entries.
start_pair() { # DIR DIR
  start "$1" 7410 --initial-cluster "${members%,*}"
  start "$2" 7420 --node-id 2 --initial-cluster "${members%,*}"
  ready 7410 7420
}
start_pair kept/summed-{1,2}
for node in 1 2; do
  at=127.0.0.1:74${node}0
  ctl put "flushed by $node" yes; ctl get "flushed by $node"
  ctl checkpoint "$WORK/checkpoint-$node"
  wait_for "the checksum" test -e "kept/summed-$node/CHECKSUM"
done
crash 7410 7420

# The same members, restored separately. Neither could reach the other, so both serve.
for node in 1 2; do
  flags=(--node-id "$node" --cluster-id new --advertise-peer "n$node.invalid:74${node}1")
  "$BIN/beachd" restore --from checkpoint-2 --data-dir "kept/rival-$node" "${flags[@]}" --no-start >> said
  start "kept/rival-$node" "74${node}0" "${flags[@]}"; ready "74${node}0"
  crash "74${node}0"
done

# A member that knows of its removal. The remaining voter adds a learner, and drops both changes from its log.
at=127.0.0.1:7410
start_pair kept/sole-voter kept/removed
ctl member remove 2
wait_for "the removal" grep -q '^left ' kept/removed/IDENTITY
crash 7420
start learner 7430 --node-id 3 --join --advertise-peer n3.invalid:7431
wait_for "the learner" is_listening 127.0.0.1:7432
ctl member add 3=n3.invalid:7431
ready 7430
ctl put after learner
compact
stop TERM "${pids[7410]}" "${pids[7430]}"

# A member that has joined with a token that differs from the founder's.
with_token() { # DIR NODE FLAG…
  launch tokens.log "$BIN/beachd" etcd --data-dir "$1" --name "$2" --initial-cluster-token "token-$2" \
    --listen-client-urls "http://127.0.0.1:74${2}0" --listen-peer-urls "http://127.0.0.1:74${2}1" \
    --initial-advertise-peer-urls "http://n$2.invalid:74${2}1" "${@:3}"
  wait_for "the member" answers_ok "127.0.0.1:74${2}0" /health
}
with_token founder 1 --initial-cluster "${list%%,*}"
etcdctl --endpoints "$at" member add 2 --peer-urls http://n2.invalid:7421 >> said
with_token kept/mixed 2 --initial-cluster "${list%,*}" --initial-cluster-state existing
wait_for "the comparison" test -e kept/mixed/MIXED
stop_all

# A node that was stopped cleanly. Both users may read all keys, but only one may make backups.
at=127.0.0.1:7400
start kept/closed 7400; ready 7400
"$BIN/beachctl" user add saver --backup > kept/saver.token
"$BIN/beachctl" user add reader --read '' --all-keys > kept/reader.token
"$BIN/beachctl" user add root --admin > root.token
ctl --user root --token-file root.token auth enable
ctl --user root --token-file root.token put 'only in the log' yes
stop_all

# A node whose user has more than 1,024 login tokens, and the time of the first one.
start kept/fleet 7400; ready 7400
"$BIN/beachctl" user add root --admin > root.token
ctl --user root --token-file root.token auth enable
login="{\"name\": \"root\", \"password\": \"$(cat root.token)\"}"
printf '%s %s\n' "$(date +%s)" "$(call auth/authenticate "$login" | grep -oP '"token":"\K[^"]+')" > kept/fleet.login
for _ in $(seq 1100); do call auth/authenticate "$login" >> said; done
crash 7400

# A node with the new rules. A user attaches keys to two leases without an owner,
# one of which has a key of another user. The first half is in sstables, and the second half only
# in the log.
start kept/rules 7400; ready 7400
"$BIN/beachctl" user add root --admin > root.token
"$BIN/beachctl" user add app --write app/ > app.token
shared=$("$BIN/beachctl" lease grant 876000h) foreign=$("$BIN/beachctl" lease grant 876000h)
ctl put other/key up --lease "$foreign"
export BEACHCTL_USER=root BEACHCTL_TOKEN_FILE=root.token
ctl auth enable
for half in flushed logged; do
  app=(--user app --token-file app.token --exactly-once)
  ctl "${app[@]}" put "app/$half" up --lease "$shared"
  ! ctl "${app[@]}" put "app/refused-$half" up --lease "$foreign" || exit 1
  ctl put "gone/$half" soon; ctl put plain "$half"
  ctl del --prefix gone/
  [ $half = logged ] || compact
done
crash 7400
unset BEACHCTL_USER BEACHCTL_TOKEN_FILE

# A node that etcd's flag has forced into a new cluster. It was killed while it still had the flag.
at=127.0.0.1:7400
with_etcd_flags() { # FLAG…
  launch forced.log "$BIN/beachd" etcd --data-dir kept/forced --listen-client-urls http://127.0.0.1:7400 "$@"
  pids[7400]=$!
  wait_for "the member" answers_ok 127.0.0.1:7400 /health
}
with_etcd_flags; ctl put before forced; crash 7400
with_etcd_flags --force-new-cluster; ctl put after forced; crash 7400

# A node whose log is in another directory. Its links are absolute, so it runs under a fixed path.
mount --bind kept /mnt
start /mnt/linked 7400 --raft-dir /mnt/linked-log; ready 7400
ctl put 'only in the log' yes
crash 7400
umount /mnt

for current in kept/*/engine/CURRENT; do
  echo "$current"; "$BIN/manifest_dump" "${current%/*}" | sed -n '/^  state after/,$p' | cut -c1-150
done
mv kept "$NAME"
pack "$NAME" "$HERE/$NAME.tar.gz"
