#!/bin/sh
# Usage: sh .ci/wheel.sh [all]
# Makes two wheels with libdqlite linked in, for x86-64 and arm64. Every Python from 3.14 on that is in
# PATH tries the one for this machine. That of Debian unstable tries the one for arm64, in an emulator, and
# with `all` the other too (.ci/wheel_unstable.sh). If all that works, the wheels go to dist/.
# The compiler is zig's, from PyPI, which builds for both processors, and for glibc 2.28, on any machine.
# VENV may be set. It needs Debian, but no root rights.
set -eu
export DQLITE_PINNED=1 # a release has exactly the sources that were tested

licence='Apache-2.0 AND LGPL-3.0-only WITH LGPL-3.0-linking-exception AND MIT AND ISC'
licence="$licence AND BSD-2-Clause AND BSD-3-Clause AND blessing"

venv=$PWD/${VENV:-.venv}
work=$PWD/build/wheel
tools=$work/tools
source=$work/source
ready=$work/ready # wheels that are yet to be tried

say() { printf 'wheel: %s\n' "$*" >&2; }

quietly() {
    "$@" >"$work/log" 2>&1 || {
        cat "$work/log" >&2
        exit 1
    }
}

install_tools() {
    say 'compiler and other tools from PyPI'
    "$tools/bin/python" -c '' 2>/dev/null || "$venv/bin/python" -m venv --clear "$tools"
    "$tools/bin/pip" install 'pip>=25' 'setuptools>=77' 'cffi>=2.1' 'PyYAML>=6.0.4' \
        'ziglang>=0.17' 'auditwheel>=6.4' 'patchelf>=0.17' 'abi3audit>=0.0.20'
    zig=$(echo "$tools"/lib/python3*/site-packages/ziglang)
    export PATH="$zig:$tools/bin:$PATH" ZIG_GLOBAL_CACHE_DIR="$work/cache"
}

# The sources, with the licences and versions of all that is linked in.
copy_sources() {
    rm -rf "$source"
    mkdir "$source"
    cp -R LICENSE README.md pyproject.toml dqlite_dbapi sqlalchemy_dqlite native examples "$source"
    ln -s "$PWD/.engines" "$source"
    sed -i "s/^license = .*/license = \"$licence\"/" "$source/pyproject.toml"
    python .ci/licences.py "$source"
    cp "$zig/LICENSE" "$source/LICENSE.zig"
}

# zig lets functions pass that glibc 2.28 lacks: they have no version, and no `import` would find them.
check_functions() {
    missing=$(readelf --dyn-syms --wide "$source"/build/lib.*/*/*.so |
        awk '$7 == "UND" && $8 != "" && $8 !~ /@|^_?Py/ && $5 != "WEAK" { print $8 }')
    [ -z "$missing" ] || {
        say "glibc 2.28 lacks these functions: $missing"
        exit 1
    }
}

# Debian's Python.h includes <MACHINE-linux-gnu/python3.N/pyconfig.h>, which zig does not find by itself.
link_headers() {
    mkdir -p "$source/include/$1-linux-gnu"
    ln -s /usr/include/"$(uname -m)"-linux-gnu/python3* "$source/include/$1-linux-gnu"
}

build() {
    machine=$1
    say "build for $machine"
    copy_sources
    link_headers "$machine"
    export CC="zig cc -target $machine-linux-gnu.2.28 -Iinclude"
    (
        cd "$source"
        export DQLITE_NATIVE=require LDSHARED="$CC -shared -s" _PYTHON_HOST_PLATFORM="linux-$machine"
        quietly pip wheel --no-build-isolation --no-deps --wheel-dir built .
    )
    check_functions
    quietly auditwheel repair --wheel-dir "$source/repaired" "$source"/built/*.whl
    mv "$source"/repaired/*-manylinux_2_28_"$machine".whl "$ready" # it has another name if it needs more
}

# Uses the wheel in a new environment outside of the checkout, so that nothing else is imported.
try_out() {
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    "$1" -m venv --without-pip "$folder"
    quietly pip --python "$folder" install "$ready"/*_"$(uname -m)".whl
    cp .ci/wheel_check.py native/trial/members.py "$folder"
    (cd "$folder" && bin/python -W error wheel_check.py)
    rm -rf "$folder"
}

try_out_all() {
    if command -v pyenv >/dev/null; then # it hides the versions that this variable does not name
        PYENV_VERSION=$(pyenv versions --bare | paste -sd : -)
        export PYENV_VERSION
    fi
    PATH=$PATH:$venv/bin
    for minor in $(seq 14 30); do
        ! "python3.$minor" -c 'import venv' 2>/dev/null || try_out "python3.$minor"
    done
}

rm -rf "$ready"
mkdir -p "$ready" dist .engines
install_tools
build x86_64
build aarch64
abi3audit --strict "$ready"/*.whl
say 'three members on each Python'
try_out_all
say 'three members and the demo on arm64'
sh .ci/wheel_unstable.sh aarch64 arm64
[ "${1:-}" != all ] || sh .ci/wheel_unstable.sh x86_64 amd64
rm -f dist/dqlite_python-*.whl
cp "$ready"/*.whl dist
ls -s --block-size=kB dist/*.whl
