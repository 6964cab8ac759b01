#!/bin/sh
# Usage: sh .ci/lock.sh [--upgrade | --upgrade-package NAME]
# Writes .ci/lock.txt: the version of each package of all extras, for each supported Python.
# Without an option, it keeps the versions that pyproject.toml still allows.
set -eu

lock=.ci/lock.txt
oldest=$(sed -n 's/^requires-python = ">=\(.*\)"/\1/p' pyproject.toml)
# No extra has uv, or wheel, which pip adds to build a package that has only a setup.py.
# Each Python keeps the pip that comes with it.
printf '%s\n' uv wheel | sh .ci/uv.sh pip compile --quiet --universal --python-version "$oldest" \
    --all-extras --no-emit-package pip --no-annotate --custom-compile-command 'make lock' \
    --output-file $lock "$@" pyproject.toml -
# `make oldest` needs other versions, and ignores what was uploaded after this time.
date -u '+# locked at %Y-%m-%dT%H:%M:%SZ' >>$lock
