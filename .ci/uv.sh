#!/bin/sh
# Usage: sh .ci/uv.sh ARGUMENT...
# Runs uv, and first installs the version of .ci/lock.txt into the virtual environment if need be.
set -eu

uv=${VENV:-.venv}/bin/uv
wanted=$(grep '^uv==' .ci/lock.txt)
[ "uv==$("$uv" --version 2>/dev/null | cut -d ' ' -f 2)" = "$wanted" ] ||
    "${VENV:-.venv}/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: "$wanted"
# Trust the certificates and use the index that pip would.
export SSL_CERT_FILE="${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}"
index=${PIP_INDEX_URL:-$("${VENV:-.venv}/bin/python" -m pip config get global.index-url 2>/dev/null || :)}
[ -z "$index" ] || export UV_DEFAULT_INDEX="${UV_DEFAULT_INDEX:-$index}"
exec "$uv" "$@"
