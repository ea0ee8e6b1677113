# Sourced by scripts/test: the programs that tests need, and how to get them.

# Each Debian package, with a command or a file that shows its presence.
test_packages=(
    ansible-core:ansible-playbook
    binutils:readelf
    chromium:chromium
    curl:curl
    dbus-daemon:dbus-daemon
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
    'libtpm2-pkcs11-1:/usr/lib/*/libtpm2_pkcs11.so.1'
    'libtss2-tcti-swtpm0:/usr/lib/*/libtss2-tcti-swtpm.so.0'
    'libtss2-tcti-tabrmd0:/usr/lib/*/libtss2-tcti-tabrmd.so.0'
    mosquitto:mosquitto
    mosquitto-clients:mosquitto_pub
    mount:mount
    nginx:nginx
    nodejs:node
    'postgresql:/usr/lib/postgresql/*/bin/initdb'
    prometheus:promtool
    rpm:rpm
    opensc:pkcs11-tool
    openssh-client:ssh
    openssh-server:sshd
    softhsm2:softhsm2-util
    swtpm:swtpm
    systemd:/usr/lib/systemd/systemd
    tpm2-abrmd:tpm2-abrmd
    wrk:wrk
    zsh:zsh
)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/caserver
# Each program from conda-forge: its command, its folder in the cache, and its packages.
conda_programs=(
    'vault vault-2.0.1 vault=2.0.1' # the tests of the provider "vault" run against OpenBao, and again against this
    'kube-apiserver kubernetes-1.34.3 kubernetes-server=1.34.3 kubernetes-client=1.34.3'
    'helm helm-4.2.0 kubernetes-helm=4.2.0'
    'tofu opentofu-1.11.5 opentofu=1.11.5 terraform-provider-consul=2.23.0'
)
export PATH=$PATH:/usr/sbin:/sbin
for entry in "${conda_programs[@]}"; do
    read -r _ folder _ <<<"$entry"
    PATH=$PATH:$cache/$folder/bin
done

is_present() { # COMMAND or /PATTERN
    case $1 in
        /*) compgen -G "$1" ;;
        *) type -P "$1" ;;
    esac >/dev/null
}

find_missing() { # sets missing_packages, and advice with a line for each way to get programs
    local entry program folder packages lines=()
    missing_packages=()
    for entry in "${test_packages[@]}"; do
        is_present "${entry#*:}" || missing_packages+=("${entry%%:*}")
    done
    [ ${#missing_packages[@]} -eq 0 ] || lines+=("$(how_to_install "${missing_packages[@]}")")
    [ -x "$cache/consul/usr/bin/consul" ] || lines+=("$PWD/scripts/consul")
    [ -x "$cache/opencryptoki/usr/sbin/pkcsslotd" ] || lines+=("$PWD/scripts/opencryptoki")
    for entry in "${conda_programs[@]}"; do
        read -r program folder packages <<<"$entry"
        is_present "$program" || lines+=("micromamba create -q -y -p $cache/$folder -c conda-forge $packages")
    done
    [ -x .venv/new-openssl/bin/nginx ] || lines+=("$PWD/scripts/new-openssl")
    advice=
    if [ ${#lines[@]} -ne 0 ]; then
        advice=$(echo "Some tests need programs that are missing. To get them:" && printf '    %s\n' "${lines[@]}")
    fi
}

get_missing() { # RETRY: with "no", an attempt that has failed is not repeated for a day
    local failed=$cache/missing-programs entry words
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
        scripts/opencryptoki >&2 || true
    fi
    for entry in "${conda_programs[@]}"; do
        read -ra words <<<"$entry"
        if ! is_present "${words[0]}" && is_present micromamba; then
            say "installing ${words[*]:2} in $cache/${words[1]}"
            micromamba create -q -y -p "$cache/${words[1]}" -c conda-forge "${words[@]:2}" >&2 || true
        fi
    done
    [ -x .venv/new-openssl/bin/nginx ] || scripts/new-openssl >&2 || true
    find_missing
    { mkdir -p "$cache" && printf '%s\n' "$advice" >"$failed"; } || true
}
