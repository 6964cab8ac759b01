#!/bin/sh
# Usage: sh .ci/python.sh VERSION               (such as 3.15)
# Prints the path of a Python of that version. If none is in PATH, micromamba installs conda-forge's
# into .pythons/VERSION. Nothing outside that folder and micromamba's cache is changed.
set -eu

version=$1
folder=$PWD/.pythons/$version

# A version manager has a command for each version, even for those that are not selected.
for candidate in "$folder/bin/python$version" "python$version"; do
    if "$candidate" -c 'import ensurepip, sqlite3, ssl' 2>/dev/null; then
        command -v "$candidate"
        exit 0
    fi
done
if ! command -v micromamba >/dev/null; then
    echo "python: install Python $version, or micromamba, which fetches it from conda-forge" >&2
    exit 1
fi
echo "python: installing conda-forge's Python $version into $folder" >&2
rm -rf "$folder" # what an interrupted installation has left
micromamba create --yes --quiet --no-pyc --prefix "$folder" --override-channels --channel conda-forge \
    "python=$version" "python_abi=$version=*_cp$(echo "$version" | tr -d .)" >&2 # not free-threaded
echo "$folder/bin/python$version"
