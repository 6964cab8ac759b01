#!/bin/sh
# Usage: sh .ci/versions.sh newest|oldest
# Makes .venv-newest, with the last Python that the classifiers of pyproject.toml name and the newest
# release of each dependency; or .venv-oldest, with the first of those Pythons and each dependency at
# its lower bound. Both use the C parts that `make` has built, as one wheel serves all Pythons.
set -eu

venv=.venv-$1
versions=$(sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml)
case $1 in
newest) version=$(echo "$versions" | tail -n 1) resolution=highest ;;
oldest) version=$(echo "$versions" | head -n 1) resolution=lowest-direct ;;
*) sed -n '2s/^# //p' "$0" >&2 && exit 2 ;;
esac

python=$(sh .ci/python.sh "$version")
# pip cannot choose the lowest versions.
uv() { sh .ci/uv.sh "$@"; }
requirement() { sed -n "s/^ *\"\($1>=.*\)\",\$/\1/p" pyproject.toml; }

uv venv --quiet --clear --seed --python "$python" "$venv"
export DQLITE_NATIVE=off
uv pip install --quiet --python "$venv" --resolution "$resolution" \
    --editable '.[test-core]' "$(requirement Django)" "$(requirement dbapi-compliance)"
"$venv/bin/python" --version
uv pip freeze --quiet --python "$venv" | grep -i -E '^(alembic|django|sqlalchemy)=='
