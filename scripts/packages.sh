# Sourced by scripts/environment.sh: gets Debian packages.

say() { printf '==> %s\n' "$*" >&2; }

can_install() {
    [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null
}

install_packages() { # PACKAGE...
    say "installing Debian packages: $*"
    scripts/apt-install "$@" </dev/null
}

how_to_install() { # PACKAGE...
    if ! command -v apt-get >/dev/null; then
        echo "install your distribution's packages for: $* (these are Debian's names)"
    elif [ "$(id -u)" -eq 0 ]; then
        echo "$PWD/scripts/apt-install $*"
    else
        echo "sudo $PWD/scripts/apt-install $*"
    fi
}

need_packages() { # PACKAGE...: ends the script if they cannot be installed
    if ! can_install || ! install_packages "$@"; then
        say "missing: $*. To get them:  $(how_to_install "$@")"
        exit 1
    fi
}
