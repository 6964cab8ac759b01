#!/bin/sh
# Shows that the workload `serial` can fail: it runs on members whose replays compare no answers.
# Exit status 0 if it reports an answer that plain SQLite does not give.
set -eu

python=$(realpath -s "${VENV:-.venv}/bin/python")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export DQLITE_NATIVE=require
CPPFLAGS=-DDQLITE_UNCOMPARED_REPLAYS sh .ci/build_copy.sh "$work"
cd "$work/code"
PYTHONPATH=$PWD "$python" -m tests.faults.matrix --local --shape three --workload serial --fault 'kill leader' \
    --seconds 5 --commits 1000 --report "$work/report" | tee "$work/output"
grep -q 'anomalies: .*, and on SQLite' "$work/output" || { echo "the checker has missed it" >&2 && exit 1; }
echo "the checker has failed this build, as it should"
