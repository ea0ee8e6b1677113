# Sourced by scripts/test: the programs that tests need, and how to get them.

# Each Debian package, with a command or a file that shows its presence.
test_packages=(
    binutils:readelf
    chromium:chromium
    curl:curl
    default-jdk-headless:javac
    etcd-client:etcdctl
    etcd-server:etcd
    fish:fish
    gcc:cc
    git:git
    golang-go:go
    haproxy:haproxy
    iproute2:ip
    jq:jq
    libc6-dev:/usr/include/stdlib.h
    'libnss-wrapper:/usr/lib/*/libnss_wrapper.so'
    mosquitto:mosquitto
    mosquitto-clients:mosquitto_pub
    mount:mount
    nginx:nginx
    nodejs:node
    'postgresql:/usr/lib/postgresql/*/bin/initdb'
    prometheus:promtool
    'python3-venv:/usr/lib*/python3*/ensurepip'
    rpm:rpm
    opensc:pkcs11-tool
    softhsm2:softhsm2-util
    systemd:/usr/lib/systemd/systemd
    wrk:wrk
    zsh:zsh
)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/caserver
# The tests of the provider "vault" run against OpenBao, and again against HashiCorp Vault.
vault_version=2.0.1
vault=$cache/vault-$vault_version
get_vault=(micromamba create -q -y -p "$vault" -c conda-forge "vault=$vault_version")
export PATH=$PATH:/usr/sbin:/sbin:$vault/bin

is_present() { # COMMAND or /PATTERN
    case $1 in
        /*) compgen -G "$1" ;;
        *) type -P "$1" ;;
    esac >/dev/null
}

find_missing() { # sets missing_packages, and advice with a line for each way to get programs
    local entry lines=()
    missing_packages=()
    for entry in "${test_packages[@]}"; do
        is_present "${entry#*:}" || missing_packages+=("${entry%%:*}")
    done
    [ ${#missing_packages[@]} -eq 0 ] || lines+=("$(how_to_install "${missing_packages[@]}")")
    [ -x "$cache/consul/usr/bin/consul" ] || lines+=("$PWD/scripts/consul")
    is_present vault || lines+=("${get_vault[*]}")
    advice=
    if [ ${#lines[@]} -ne 0 ]; then
        advice=$(echo "Some tests need programs that are missing. To get them:" && printf '    %s\n' "${lines[@]}")
    fi
}

get_missing() { # RETRY: with "no", an attempt that has failed is not repeated for a day
    local failed=$cache/missing-programs
    if [ -z "$advice" ] || [ "$(id -u)" -ne 0 ]; then
        return
    elif [ "$1" = no ] && [ -n "$(find "$failed" -mtime 0 2>/dev/null)" ] && [ "$(cat "$failed")" = "$advice" ]; then
        return
    fi
    if [ ${#missing_packages[@]} -ne 0 ] && can_install; then
        install_packages "${missing_packages[@]}" || true
    fi
    if is_present apt-get; then
        scripts/consul >&2 || true
    fi
    if ! is_present vault && is_present micromamba; then
        say "installing HashiCorp Vault in $vault"
        "${get_vault[@]}" >&2 || true
    fi
    find_missing
    { mkdir -p "$cache" && printf '%s\n' "$advice" >"$failed"; } || true
}
