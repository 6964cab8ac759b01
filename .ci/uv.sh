#!/bin/sh
# Usage: sh .ci/uv.sh ARGUMENT...
# Runs uv, and first installs it into the virtual environment if it is missing.
set -eu

uv=${VENV:-.venv}/bin/uv
[ -x "$uv" ] || "${VENV:-.venv}/bin/python" -m pip install --quiet --disable-pip-version-check uv
# Trust the certificates and use the index that pip would.
export SSL_CERT_FILE="${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}"
index=${PIP_INDEX_URL:-$("${VENV:-.venv}/bin/python" -m pip config get global.index-url 2>/dev/null || :)}
[ -z "$index" ] || export UV_DEFAULT_INDEX="${UV_DEFAULT_INDEX:-$index}"
exec "$uv" "$@"
