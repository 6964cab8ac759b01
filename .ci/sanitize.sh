#!/bin/sh
# Builds the C parts and libdqlite with sanitizers and runs their tests: the codec and the members with
# those for addresses and undefined behaviour, then the members with that for threads.
# Usage: [SANITIZER=address|thread] sh .ci/sanitize.sh [TESTS...] [OPTION OF PYTEST...]
set -eu

case ${SANITIZER:-address} in
address | thread) ;;
*) echo "SANITIZER=$SANITIZER: expected address or thread" >&2 && exit 2 ;;
esac

python=$(realpath -s "${VENV:-.venv}/bin/python")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Usage: build -fsanitize=...
build() {
    CFLAGS="-g -O1 -fno-omit-frame-pointer $1" LDFLAGS="$1" sh .ci/build_copy.sh "$work"
}

# Usage: run "NAME OF LIBRARY..." ARGUMENT OF PYTEST...
run() {
    preload=
    for name in $1; do
        preload="$preload $(gcc -print-file-name="$name")"
    done
    shift
    (cd "$work/code" && LD_PRELOAD="$preload" "$python" -m pytest -q -p no:randomly "$@")
}

export DQLITE_NATIVE=require DQLITE_DBAPI_ACCEL=c PYTHONMALLOC=malloc
# Reports go to files: of what a member prints, tests show only the end, and only if they look.
export ASAN_OPTIONS="detect_leaks=0:log_path=$work/fault"
export UBSAN_OPTIONS="print_stacktrace=1:halt_on_error=1"
# The sanitizer of GCC 12 guesses the size of thread-local storage, and can end the process when it errs.
export TSAN_OPTIONS="exitcode=0:report_signal_unsafe=0:intercept_tls_get_addr=0:log_path=$work/race"
export PYTHONPATH="$work/code"
case " $* " in
*" tests/"*) codec='' members='' ;;
*) codec=tests/dbapi/wire members=tests/member ;;
esac
status=0
# Tests that cannot pass with a sanitizer: they link libdqlite, overflow a stack on purpose, or replace malloc(); or they
# measure or limit memory or processor time, which the sanitizer needs itself.
unfit='build or only_one_member_ends or without_memory_for_the_rest or kept or do_not_each_keep or does_not_load_the_log'
unfit="$unfit or counts_the_stacks or leave_the_member_a_reserve or abandoned_transaction_comes_back"
unfit="$unfit or (says_what_it_lacks and memory) or read_a_large_schema or no_old_memory or allocator_fills or valgrind or realloc_fails"
unfit="$unfit or memory_is_limited_while or disk_has_stalled"

# shellcheck disable=SC2086
if [ "${SANITIZER:-address}" = address ]; then
    build '-fsanitize=address,undefined -fno-sanitize-recover=all'
    run 'libasan.so libubsan.so' $codec $members -k "not ($unfit or leaks or much_memory or schema_is_read_in)" "$@" ||
        status=1
    if cat "$work"/fault.* 2>/dev/null; then
        status=1
    fi
fi

# shellcheck disable=SC2086
if [ "${SANITIZER:-thread}" = thread ]; then
    build -fsanitize=thread
    # Large transactions and limits of memory and of milliseconds are left out: members need too much of both here.
    # So is the test that starts sh, which crashes with this library.
    # The others are several times slower, and some would meet the usual time limit.
    run libtsan.so $members --timeout 600 \
        -k "not ($unfit or checkpoint or few_limits or large or long_statements or meanwhile or much or restart or shell_shows or vacuum)" "$@" ||
        status=1
    "$python" .ci/races.py "$work" || status=1
fi
exit $status
