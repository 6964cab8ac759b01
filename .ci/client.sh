#!/bin/sh
# Usage: [PYTHON=python] sh .ci/client.sh [OPTION OF PYTEST...]
# Installs the client into .venv-client, and runs tests that need no member. It is meant for macOS and
# Windows, which cannot run members. Some of the tests connect to a fake server.
set -eu

"${PYTHON:-python3}" -m venv .venv-client
python=.venv-client/bin/python
[ -e "$python" ] || python=.venv-client/Scripts/python
"$python" -m pip install --quiet --disable-pip-version-check --editable '.[alembic,cli]' \
    hypothesis pytest pytest-timeout trustme tzdata
# The plugin replaces the helpers that need Linux.
exec "$python" -m pytest -p tests.windows.plugin -m 'not (linux or release)' "$@" \
    tests/dbapi/wire/test_requests.py tests/dbapi/wire/test_responses.py \
    tests/dbapi/sql/test_statement.py tests/dbapi/core/test_transaction.py tests/dbapi/test_hostile.py
