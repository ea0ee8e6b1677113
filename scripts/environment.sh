# Sourced by the other scripts: changes to the root of the repository and updates .venv from the lock files.
# It adds the packages of requirements-test.lock, unless the script has set runtime_only=yes.
# PYTHON=PROGRAM chooses the Python; pyproject.toml lists the versions.
# As root it installs missing Debian packages; otherwise it prints the command.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/packages.sh

pythons=$(sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml | xargs)

version_of() { # PYTHON
    "$1" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null
}

is_suitable() { # PYTHON: the lock files have hashes for its version
    local version
    version=$(version_of "$1") && [[ " $pythons " == *" $version "* ]]
}

find_python() {
    local candidate version module candidates=("${PYTHON:-}")
    if [ -z "${PYTHON:-}" ]; then
        # The Python of a distribution is built with optimizations, which those of pyenv and the like lack.
        candidates=(/usr/bin/python3)
        for version in $pythons; do
            candidates+=("/usr/bin/python$version" "python$version")
        done
        candidates+=(python3)
    fi
    for module in ensurepip sys; do # prefer a Python that needs no further package
        for candidate in "${candidates[@]}"; do
            # An activated .venv is about to be replaced, so name the Python that it was made from.
            if is_suitable "$candidate" && "$candidate" -c "import sys, $module; print(sys._base_executable)" 2>/dev/null; then
                return
            fi
        done
    done
}

need_python() { # sets python
    python=$(find_python)
    if [ -z "$python" ] && [ -n "${PYTHON:-}" ]; then
        say "PYTHON=$PYTHON is $("$PYTHON" -V 2>/dev/null || echo "no Python that runs"). Choose one of ${pythons// /, }, or unset PYTHON."
        exit 1
    fi
    if [ -z "$python" ] && [ ! -e /usr/bin/python3 ]; then
        need_packages python3 python3-venv
        python=$(find_python)
    fi
    if [ -z "$python" ]; then
        say "found no Python ${pythons// /, }. If you have one, choose it with PYTHON=PROGRAM."
        need_packages "python${pythons%% *}" "python${pythons%% *}-venv"
        python=/usr/bin/python${pythons%% *}
    fi
}

package_of() { # PYTHON PART: the Debian package with this part of it
    if [ "$1" -ef /usr/bin/python3 ]; then
        echo "python3-$2"
    else
        echo "python$(version_of "$1")-$2"
    fi
}

need_build_tools() { # PYTHON
    local missing=()
    "$1" -c 'import ensurepip, venv' 2>/dev/null || missing+=("$(package_of "$1" venv)")
    if "$1" -c 'import sys; sys.exit(sys.version_info < (3, 14))'; then # immutables has no wheel, so pip compiles it
        echo '#include <stdlib.h>' | "${CC:-gcc}" -E - >/dev/null 2>&1 || missing+=(gcc libc6-dev)
        [ -e "$("$1" -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] || missing+=("$(package_of "$1" dev)")
    fi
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
    need_python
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
