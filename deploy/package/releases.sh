# The beginning of each script of the .deb and the .rpm; a last line calls activate or remove.
#
# Python loads modules while it runs, and a package manager replaces them during an upgrade. So no process runs from
# the files of the package. Each installation gets a directory of hard links to them, which stays while it is in use.
set -eu
umask 022
home=/usr/lib/caserver

units() { # those that run the program of this package
    for unit in caserver caserver-workload; do
        if [ -d /run/systemd/system ] && systemctl show -p ExecStart "$unit" | grep -qF "path=/usr/bin/caserver "; then
            echo "$unit"
        fi
    done
}

start_command() { # UNIT; install refuses a server that has lost its data
    if [ "$1" = caserver ]; then echo "caserver install /etc/caserver"; else echo "systemctl enable --now $1"; fi
}

is_in_use() { # RELEASE; in a container, even root may be unable to read /proc/PID/exe
    grep -qsF "/$1/bin/caserver-python" /proc/[0-9]*/cmdline
}

activate() {
    cd "$home"
    # The current release stays until the next upgrade, because a process may be starting from it right now.
    current=$(readlink current || true)
    for old in release.*; do
        if [ "$old" != "$current" ] && ! is_in_use "$old"; then
            rm -rf "$old"
        fi
    done
    new=$(mktemp -d release.XXXXXX)
    cp -al package/. "$new" 2>/dev/null || cp -a --remove-destination package/. "$new"
    sync -f "$new"
    ln -sfn "$new" current.new
    mv -T current.new current
    for unit in $(units); do
        if [ "$(systemctl show -p MainPID "$unit")" != MainPID=0 ]; then
            echo "$unit still runs the former release. Run \`systemctl restart $unit\`, on one machine at a time."
        else
            echo "$unit does not run. If it should: $(start_command "$unit")"
        fi
    done
}

remove() {
    [ -L "$home/current" ] || return 0
    for unit in $(units); do
        systemctl -q disable --now "$unit"
        echo "$unit is stopped. Its keys, settings and data stay in /etc/caserver and /var/lib/caserver*."
        echo "After a new installation, start it with \`$(start_command "$unit")\`, or erase it with \`caserver uninstall -erase\`."
    done
    rm -rf "$home"/release.* "$home/current.new" "$home/current"
    rmdir "$home" 2>/dev/null || true
}
