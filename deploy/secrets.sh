#!/bin/sh
# For clusters whose secrets this script has created: secrets.sh DIRECTORY HOST... New clusters use `caserver init`.
# Existing files stay. To renew the certificate of the HTTPS API, delete https/tls.crt and run this again.
set -eu
umask 077
mkdir -p "$1/https"
cd "$1"
shift

certify() { # NAME KEY CERTIFICATE OPTION...
    name=$1 key=$2 certificate=$3
    shift 3
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj "/CN=$name" \
        -keyout "$key" -out "$certificate" "$@"
}

names=$(printf 'DNS:%s\n' "$@" | sed -E 's/^DNS:([0-9]+(\.[0-9]+){3}|.*:.*)$/IP:\1/' | paste -sd, -)

# All servers share it. Whoever has it has the CA.
[ -e cluster_secret ] || openssl rand -base64 32 > cluster_secret

# Clients trust https/ca.crt. Its key only renews the certificate of the API: servers do not need it.
[ -e https/ca.crt ] || certify "caserver API" ca.key https/ca.crt -days 3650 -addext keyUsage=critical,keyCertSign
[ -e https/tls.crt ] || certify "$1" https/tls.key https/tls.crt -days 825 -CA https/ca.crt -CAkey ca.key \
    -addext basicConstraints=critical,CA:FALSE -addext "subjectAltName=$names"
