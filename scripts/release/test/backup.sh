#!/usr/bin/env bash
# backup.sh: tests the nightly backups and the archiver of the Debian package under systemd. ../test.sh calls it.
# shellcheck disable=SC2016 # the machine's shell expands the commands
set -euo pipefail
. "$(dirname "$0")/machine.sh"
help_if_asked "$@"
BACKUPS=/var/lib/beachd-backups

new_machine "the timer makes a backup, and keeps the newest seven"
boot
must "apt-get install -y ./$PACKAGE && beachctl put a b"
must "beachctl --json member list | grep -Eo 'cluster_uid\":\"[0-9a-f]+' | cut -d '\"' -f 3"
uid=$output
must "install -d -o beachdb $BACKUPS && touch $BACKUPS/{beachd-2001010{1..9}T030000Z-$uid,beachd-0-by-hand}.backup"
# The timer has missed a night, so it fires at once.
must 'mkdir -p /var/lib/systemd/timers && touch -d "2 days ago" /var/lib/systemd/timers/stamp-beachd-backup.timer'
must 'mkdir /etc/systemd/system/beachd-backup.timer.d && printf "[Timer]\nRandomizedDelaySec=0\n" > /etc/systemd/system/beachd-backup.timer.d/now.conf'
must 'systemctl enable --now beachd-backup.timer'
wait_for "the backup" run 'journalctl --unit beachd-backup | grep Finished'
expect "beachd-0-by-hand.backup $(echo beachd-2001010{4..9}T030000Z-"$uid".backup) beachd-????????T??????Z-$uid.backup" "cd $BACKUPS && echo *"
files=$output

say "a failed backup removes nothing"
must 'mkdir /etc/systemd/system/beachd-backup.service.d && printf "[Service]\nEnvironment=KEEP=1\n" > /etc/systemd/system/beachd-backup.service.d/keep.conf'
must "systemctl daemon-reload && beachctl user add root --admin > token && beachctl --user root --token-file token auth enable"
must_fail 'systemctl start beachd-backup'
expect "$files" "cd $BACKUPS && echo *"
must 'beachctl --user root --token-file token auth disable'

say "a damaged backup removes nothing"
cat > "$MACHINE/usr/local/bin/beachctl" <<'SH'
#!/bin/bash
/usr/bin/beachctl "$@" && truncate --size -1 "${@: -1}"
SH
must 'chmod +x /usr/local/bin/beachctl'
must_fail 'systemctl start beachd-backup'
expect "$files" "cd $BACKUPS && echo *"
must 'rm /usr/local/bin/beachctl'

say "a bad count removes nothing"
for count in 0 -1 1x "''"; do expect 2 "beachd-backup $BACKUPS $count 2> /dev/null || echo \$?"; done

say "the new backup stays even if the clock was set back, and it can be restored"
must "touch $BACKUPS/beachd-99990101T030000Z-$uid.backup && systemctl start beachd-backup"
expect 'beachd-0-by-hand.backup beachd-2???????T??????Z-*.backup' "cd $BACKUPS && echo *"
must 'beachctl put a changed && systemctl stop beachd && rm -r /var/lib/beachd'
must "beachd restore --no-start --config /etc/beachd.toml --from $BACKUPS/beachd-2*"
must 'systemctl start beachd'
wait_for_port
expect b 'beachctl --timeout 30s get a'

say "the archiver works in its sandbox, and returns after a crash"
is_archived() { run "beachd export --from /var/lib/beachd-archive $1 | grep -q $1"; } # KEY
must 'beachd-archive-upload --help && systemctl enable --now beachd-archive && beachctl put first sand'
wait_for "the first key in the archive" is_archived first
must 'systemctl kill --signal KILL beachd-archive && beachctl put second sand'
wait_for "the second key in the archive" is_archived second
expect 1 'systemctl show --value --property NRestarts beachd-archive'
