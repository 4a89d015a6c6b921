#!/usr/bin/env bash
# certs.sh: creates a certificate authority and certificates to test TLS. Do not use them in production: the key of the authority has no password.
#
#   bash scripts/certs.sh DIR [HOST…]        creates ca.pem, server.pem (for these names and addresses; default localhost and 127.0.0.1),
#                                            node.pem (for connections between nodes), client.pem, and their keys (*.key)
#   CLIENT=alice bash scripts/certs.sh DIR   creates alice.pem instead of client.pem
#
# Certificates are valid for DAYS (30). Existing files are kept, except for server.pem and certificates that expire within a day. See
# docs/security.md.
set -euo pipefail
case "${1:--}" in -*) sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p;}' "$0"; exit 2 ;; esac
mkdir -p "$1"; cd "$1"; shift
[ $# -gt 0 ] || set -- localhost 127.0.0.1
umask 077
days=${DAYS:-30}

fresh() { openssl x509 -in "$1.pem" -noout -checkend 86400 > /dev/null 2>&1; }
# The openssl of macOS is LibreSSL, which has other defaults. So the commands name the curve's encoding, the digest, and the extensions.
key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:named_curve -out "$1.key" 2> /dev/null; }
issue() { # NAME COMMON_NAME USAGE ALTERNATIVE_NAMES
  key "$1"
  openssl req -new -key "$1.key" -subj "/CN=$2" -out "$1.csr"
  openssl x509 -req -sha256 -in "$1.csr" -CA ca.pem -CAkey ca.key -CAcreateserial -days "$days" -out "$1.pem" \
    -extfile <(printf 'basicConstraints=CA:FALSE\nextendedKeyUsage=%s\nsubjectAltName=%s\n' "$3" "$4") 2> /dev/null
  rm -f "$1.csr"
}

[ -f ca.key ] || key ca
# Renew it with the same key, so that the certificates that it signed stay valid.
fresh ca || openssl req -x509 -sha256 -new -key ca.key -subj "/CN=BeachDB test authority" -days "$days" -out ca.pem -extensions authority \
  -config <(printf '%s\n' '[req]' distinguished_name=name '[name]' '[authority]' basicConstraints=critical,CA:TRUE subjectKeyIdentifier=hash)
names=
for host in "$@"; do
  if [[ $host =~ ^[0-9.]+$ || $host == *:* ]]; then names+="${names:+,}IP:$host"; else names+="${names:+,}DNS:$host"; fi
done
issue server "$1" serverAuth "$names"
fresh node || issue node beachdb-node serverAuth,clientAuth DNS:beachdb-node
client=${CLIENT:-client}
fresh "$client" || issue "$client" "$client" clientAuth "DNS:$client"
echo "in $PWD: ca.pem server.pem node.pem $client.pem, and their keys"
