# Sourced by the other scripts: changes to the root of the repository and updates .venv from the lock files.
# It adds the packages of requirements-test.lock, unless the script has set runtime_only=yes.
# As root it installs missing Debian packages; otherwise it prints the command.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf '==> %s\n' "$*" >&2; }

need_packages() { # PACKAGE...
    if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
        say "missing: $*. Install with:  sudo apt-get update && sudo apt-get install -y --no-install-recommends $*"
        exit 1
    fi
    local service absent=()
    for service in prometheus nginx haproxy postgresql mosquitto etcd; do
        [ -e "/etc/init.d/$service" ] || absent+=("$service")
    done
    say "installing Debian packages: $*"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
    for service in "${absent[@]}"; do # tests start their own on loopback; most of Debian's services listen everywhere
        if [ -e "/etc/init.d/$service" ]; then
            invoke-rc.d --quiet "$service" stop
            update-rc.d "$service" disable
        fi
    done
}

is_suitable() { # PYTHON: the lock files have hashes for its version
    "$1" -c 'import sys; sys.exit(sys.version_info[:2] not in ((3, 11), (3, 13)))' 2>/dev/null
}

find_python() {
    local candidate
    # The Python of a distribution is built with optimizations, which those of pyenv and the like lack.
    local system=/usr/bin/python3.11
    $system -c 'import ensurepip' 2>/dev/null || system=
    for candidate in ${PYTHON:-} $system python3.11 /usr/bin/python3.11 python3.13 python3; do
        if is_suitable "$candidate"; then
            "$candidate" -c 'import sys; print(sys._base_executable)' # not that of an activated .venv
            return
        fi
    done
}

pip_install() { # ARGUMENTS OF PIP INSTALL...
    # Build isolation would download build tools without checking their hashes.
    .venv/bin/python -m pip --quiet --quiet --disable-pip-version-check --no-input install \
        --no-build-isolation --use-pep517 "$@"
}

make_venv() { # PYTHON
    if ! "$1" -c 'import ensurepip, venv' 2>/dev/null; then
        need_packages "python$("$1" -c 'import sys; print("%d.%d" % sys.version_info[:2])')-venv"
    fi
    say "creating .venv (takes about half a minute; repeated when requirements.lock changes)"
    rm -rf .venv
    "$1" -m venv .venv
    pip_install --require-hashes -r requirements-build.lock
    pip_install --require-hashes -r requirements.lock
    pip_install --no-deps --editable .
}

ensure_venv() {
    local python runtime tools
    python=$(find_python)
    if [ -z "$python" ]; then
        need_packages python3.11 python3.11-venv
        python=$(command -v python3.11)
    fi
    # The path is part of the stamp, because a virtual environment cannot be moved.
    runtime=$({ "$python" -V; pwd; cat requirements-build.lock requirements.lock; sed -n "/^\[project/,/^\[tool\.ruff/p" pyproject.toml; } | sha256sum)
    tools=$(sha256sum <requirements-test.lock)
    exec 9<requirements.lock
    flock 9 # only one script creates the environment
    if [ "$(cat .venv/stamp 2>/dev/null)" != "$runtime" ]; then
        make_venv "$python"
        printf '%s\n' "$runtime" >.venv/stamp
    fi
    if [ "${runtime_only:-no}" = no ] && [ "$(cat .venv/stamp-test 2>/dev/null)" != "$tools" ]; then
        say "adding the packages of requirements-test.lock to .venv"
        pip_install --require-hashes -r requirements-test.lock
        printf '%s\n' "$tools" >.venv/stamp-test
    fi
    exec 9<&-
    if ! command -v openssl >/dev/null; then
        need_packages openssl
    fi
    export PATH="$PWD/.venv/bin:$PATH"
}

ensure_venv
