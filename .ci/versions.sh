#!/bin/sh
# Usage: sh .ci/versions.sh newest|oldest|unlocked
# Makes .venv-NAME, with the last or first Python that the classifiers of pyproject.toml name:
#   newest    the last Python, and the versions of .ci/lock.txt
#   oldest    the first Python, and each dependency at its lower bound
#   unlocked  the last Python, and the newest release of each dependency that pyproject.toml allows
# All use the C parts that `make` has built, as one wheel serves all Pythons.
set -eu

venv=.venv-$1
lock=.ci/lock.txt
versions=$(sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml)
version=$(echo "$versions" | tail -n 1)
extra=test-core
case $1 in
newest) options="--constraints $lock --build-constraints $lock" ;;
oldest)
    version=$(echo "$versions" | head -n 1)
    # The lock does not fit old dependencies, so its time fixes the versions of what they need.
    options="--resolution lowest-direct --exclude-newer $(sed -n 's/^# locked at //p' $lock)"
    ;;
unlocked) options=--upgrade extra=test ;;
*) sed -n '2s/^# //p' "$0" >&2 && exit 2 ;;
esac

python=$(sh .ci/python.sh "$version")
# pip cannot choose the lowest versions.
uv() { sh .ci/uv.sh "$@"; }
requirement() { sed -n "s/^ *\"\($1>=.*\)\",\$/\1/p" pyproject.toml; }

"$python" -m venv --clear "$venv"
export DQLITE_NATIVE=off
# shellcheck disable=SC2086
uv pip install --quiet --python "$venv" $options \
    --editable ".[$extra]" "$(requirement Django)" "$(requirement dbapi-compliance)"
"$venv/bin/python" --version
uv pip freeze --quiet --python "$venv" | grep -i -E '^(alembic|django|sqlalchemy)=='
