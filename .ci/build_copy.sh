#!/bin/sh
# Makes FOLDER/code, a copy of the project whose C parts are built with other flags.
# Usage: [CFLAGS=...] [CPPFLAGS=...] [LDFLAGS=...] sh .ci/build_copy.sh FOLDER
set -eu

python=$(realpath -s "${VENV:-.venv}/bin/python")
work=$1
rm -rf "$work/code" "$work/temp"
mkdir -p "$work/code/docs" "$work/code/native"
cp -R dqlite_dbapi native/dqlite_node tests pyproject.toml "$work/code"
cp -R docs/reference "$work/code/docs"
# Some tests build an extension, others read the sources and the page beside them.
cp -R native/native_build.py native/buildlib native/libdqlite native/member native/rows "$work/code/native"
ln -s "$PWD/.engines" "$work/code"
rm -f "$work"/code/dqlite_*/*.so
PYTHONPATH=native "$python" -c '
import native_build, setuptools
for each in native_build.extensions():
    each.extra_link_args = [word for word in each.extra_link_args or () if word != "-s"]
    each.extra_compile_args = [word for word in each.extra_compile_args or () if word != "-g0"]
setuptools.setup(
    ext_modules=native_build.extensions(), cmdclass={"build_ext": native_build.build_ext}
)' --quiet build_ext --build-lib "$work/code" --build-temp "$work/temp"
