#!/usr/bin/env bash
# archive.sh: installs the archive of a release in an empty Debian system, first without and then with systemd. ../test.sh calls it.
set -euo pipefail
. "$(dirname "$0")/machine.sh"
help_if_asked "$@"

new_machine "two commands lead to a put"
start_without_systemd
must "tar -xf $ARCHIVE -C /usr/local --strip-components=1"
must 'beachd > log 2>&1 &'
wait_for_port
must 'beachctl --timeout 30s put a b'
expect b 'beachctl get a'

say "the client needs no file of the system, not even /dev/urandom"
expect b 'chroot /usr/local/bin /beachctl get a'

say "the archive is complete"
must 'cd /usr/local && sha256sum --quiet --check share/doc/beachdb/SHA256SUMS'
for program in beachd beachctl beach-loadgen manifest_dump sst_dump wal_dump; do
  expect "$program $VERSION (*)" "$program --version"
  must "cd /usr/local/share && ls man/man1/$program.1 bash-completion/completions/$program zsh/site-functions/_$program fish/vendor_completions.d/$program.fish"
  headers=$(readelf --wide --segments --sections "$MACHINE/usr/local/bin/$program")
  [[ ! $headers =~ INTERP|\.symtab ]] || fail_with_logs "$program is not static, or not stripped"
done
must 'cd /usr/local/share/doc/beachdb && ls README.md CHANGELOG.md SECURITY.md LICENSE docs/install.md proto-spec/client.md licenses/{glibc,ring,rust-std}-*/*'

say "the book is complete, and its links work without a checkout"
must 'cd /usr/local/share/doc/beachdb && ls book/{index.html,searchindex-*.js,scripts/book/licenses.html} licenses/mdbook-*/{licenses.md,MPL-2.0}'
expect 7 'ls /usr/local/share/doc/beachdb/book/lessons | wc -l'
PYTHONPATH=$ROOT/scripts python3 -B -m book.links "$MACHINE/usr/local/share/doc/beachdb/book"

say "the service runs as docs/install.md describes"
boot
must 'useradd --system --user-group beachdb && cp /usr/local/share/beachdb/beachd.toml /etc/'
must 'echo BEACHD_JOIN=false > /run/beachd-first-start && systemctl enable --now beachd'
wait_for_port
must 'beachctl --timeout 30s put c d'
boot
wait_for_port
expect d 'beachctl --timeout 30s get c'
must 'systemctl start beachd-backup && beachd verify /var/lib/beachd-backups/*'
