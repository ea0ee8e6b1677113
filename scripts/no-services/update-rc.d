#!/bin/sh
# For scripts/apt-install: registers a new init script as disabled. A script that has links keeps them.
if [ "${2:-}" = defaults ]; then
    set -- "$1" defaults-disabled
fi
PATH=${PATH#*"${0%/*}":}
exec update-rc.d "$@"
