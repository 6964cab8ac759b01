#!/bin/sh
# Compiles the C parts with all warnings as errors. The tests do the same when they build their own C files.
set -eu

python_headers=$("${VENV:-.venv}/bin/python" -c 'import sysconfig; print(sysconfig.get_path("include"))')
engine_headers=$(PYTHONPATH=native "${VENV:-.venv}/bin/python" -c 'from buildlib import libraries; print(*(f"-isystem {each}" for each in libraries.find_engine().include_dirs))')
# shellcheck disable=SC2086
find native/member native/rows benchmarks/emulation -name '*.c' -exec \
    cc -fsyntax-only -Wall -Wextra -Werror -Inative/member $engine_headers -I"$python_headers" {} +
guard=$(PYTHONPATH=native "${VENV:-.venv}/bin/python" -c 'from buildlib import libraries; print(*(each for each in libraries.child_rows_arguments(libraries.find_engine()) if not each.startswith("-Wl")))')
# shellcheck disable=SC2086
cc -fsyntax-only -Wall -Wextra -Werror $guard native/trial/child_rows.c
