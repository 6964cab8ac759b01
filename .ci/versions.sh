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
uv=${VENV:-.venv}/bin/uv
[ -x "$uv" ] || "${VENV:-.venv}/bin/python" -m pip install --quiet --disable-pip-version-check uv
# Trust the certificates and use the index that pip would.
export SSL_CERT_FILE="${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}"
index=${PIP_INDEX_URL:-$("${VENV:-.venv}/bin/python" -m pip config get global.index-url 2>/dev/null || :)}
[ -z "$index" ] || export UV_DEFAULT_INDEX="${UV_DEFAULT_INDEX:-$index}"

"$uv" venv --quiet --clear --seed --python "$python" "$venv"
DQLITE_NATIVE=off "$uv" pip install --quiet --python "$venv" --resolution "$resolution" \
    --editable '.[test-core]' "$(sed -n 's/^ *"\(Django>=.*\)",$/\1/p' pyproject.toml)"
"$venv/bin/python" --version
"$uv" pip freeze --quiet --python "$venv" | grep -i -E '^(alembic|django|sqlalchemy)=='
