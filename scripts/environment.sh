# Sourced by the other scripts: changes to the root of the repository and updates .venv from the lock files.
# It adds the packages of requirements-test.lock, unless the script has set runtime_only=yes.
# It prefers the Python of .python-version. PYTHON=PROGRAM chooses another one; pyproject.toml lists the versions.
# As root it installs missing Debian packages; otherwise it prints the command.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/packages.sh

pythons=$(sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml | xargs)
usual=$(<.python-version)
own_python=${XDG_CACHE_HOME:-~/.cache}/caserver/python-$usual

version_of() { # PYTHON
    "$1" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null
}

is_suitable() { # PYTHON: the lock files have hashes for its version
    local version
    version=$(version_of "$1") && [[ " $pythons " == *" $version "* ]]
}

find_python() {
    local candidate version candidates=("${PYTHON:-}")
    if [ -z "${PYTHON:-}" ]; then
        candidates=()
        for version in $usual $pythons; do
            candidates+=("/usr/bin/python$version" "python$version" "$own_python/bin/python$version")
        done
        candidates+=(python3)
    fi
    for candidate in "${candidates[@]}"; do
        if is_suitable "$candidate"; then
            # An activated .venv is about to be replaced, so name the Python that it was made from.
            "$candidate" -c 'import os, sys; print(os.path.realpath(sys._base_executable))'
            return
        fi
    done
}

need_python() { # sets python
    python=$(find_python)
    if [ -n "$python" ]; then
        return
    elif [ -n "${PYTHON:-}" ]; then
        say "PYTHON=$PYTHON is $("$PYTHON" -V 2>/dev/null || echo "no Python that runs"). Choose one of ${pythons// /, }, or unset PYTHON."
        exit 1
    elif ! command -v micromamba >/dev/null; then
        say "found no Python ${pythons// / or }. Choose one with PYTHON=PROGRAM, or install micromamba, with which this script gets it."
        exit 1
    fi
    say "installing Python $usual in $own_python"
    micromamba create -q -y -p "$own_python" -c conda-forge "python=$usual" >&2
    python=$own_python/bin/python$usual
}

need_build_tools() { # PYTHON
    local missing=() package
    package=python$(version_of "$1")
    "$1" -c 'import ensurepip, venv' 2>/dev/null || missing+=("$package-venv")
    # immutables has no wheel, so pip compiles it.
    echo '#include <stdlib.h>' | "${CC:-gcc}" -E - >/dev/null 2>&1 || missing+=(gcc libc6-dev)
    [ -e "$("$1" -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] || missing+=("$package-dev")
    if [ ${#missing[@]} -ne 0 ]; then
        need_packages "${missing[@]}"
    fi
}

pip_install() { # ENVIRONMENT, ARGUMENTS OF PIP INSTALL...
    # Build isolation would download build tools without checking their hashes.
    "$1/bin/python" -m pip --quiet --quiet --disable-pip-version-check --no-input install \
        --no-build-isolation --use-pep517 "${@:2}"
}

fill_venv() { # PYTHON ENVIRONMENT
    rm -rf "$2"
    "$1" -m venv "$2"
    pip_install "$2" --require-hashes -r requirements-build.lock
    pip_install "$2" --require-hashes -r requirements.lock
    pip_install "$2" --no-deps --editable .
}

make_venv() { # PYTHON
    need_build_tools "$1"
    say "creating .venv (takes about half a minute; repeated when requirements.lock changes)"
    fill_venv "$1" .venv
}

ensure_venv() {
    local python runtime tools
    exec 9<requirements.lock
    flock 9 # only one script creates the environment
    need_python
    # The path is part of the stamp, because a virtual environment cannot be moved.
    runtime=$({ "$python" -V; pwd; cat requirements-build.lock requirements.lock; sed -n "/^\[project/,/^\[tool\.ruff/p" pyproject.toml; } | sha256sum)
    tools=$(sha256sum <requirements-test.lock)
    if [ "$(cat .venv/stamp 2>/dev/null)" != "$runtime" ]; then
        make_venv "$python"
        printf '%s\n' "$runtime" >.venv/stamp
    fi
    if [ "${runtime_only:-no}" = no ] && [ "$(cat .venv/stamp-test 2>/dev/null)" != "$tools" ]; then
        say "adding the packages of requirements-test.lock to .venv"
        pip_install .venv --require-hashes -r requirements-test.lock
        printf '%s\n' "$tools" >.venv/stamp-test
    fi
    exec 9<&-
    if ! command -v openssl >/dev/null; then
        need_packages openssl
    fi
    export PATH="$PWD/.venv/bin:$PATH"
}

ensure_venv
