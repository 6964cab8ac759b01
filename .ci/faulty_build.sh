#!/bin/sh
# Shows that a workload of the matrix, or a test, can fail: it runs on members that a macro makes faulty.
# Usage: sh .ci/faulty_build.sh MACRO FINDING OPTION...
# The options are those of the matrix, or of pytest if the first is a path in tests/.
# Exit status 0 if each pattern of FINDING, with | between them, matches a line of the output.
set -eu

macro=$1 finding=$2
shift 2
python=$(realpath -s "${VENV:-.venv}/bin/python")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export DQLITE_NATIVE=require
CPPFLAGS=-D$macro sh .ci/build_copy.sh "$work"
cd "$work/code"
case $1 in
tests/*) set -- pytest -s -p no:randomly --tb=line "$@" ;;
*) set -- tests.faults.matrix --local --shape three --seconds 5 --commits 1000 --report "$work/report" "$@" ;;
esac
PYTHONPATH=$PWD "$python" -m "$@" | tee "$work/output"
echo "$finding" | tr '|' '\n' | while IFS= read -r pattern; do
    grep -q "$pattern" "$work/output" || { echo "the checker has missed it: $pattern" >&2 && exit 1; }
done
echo "the checker has failed this build, as it should"
