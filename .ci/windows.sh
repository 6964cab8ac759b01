#!/bin/sh
# Usage: sh .ci/windows.sh PYTEST_ARGUMENTS
# Runs tests with a Python for Windows under Wine, against members on Linux. The first run gets that
# Python from conda-forge and installs this checkout into it with its own pip, all in .pythons.
# WINDOWS_PYTHON=3.15 chooses another version than that of .python-version.
set -eu

version=${WINDOWS_PYTHON:-$(cat .python-version)}
folder=$PWD/.pythons/windows-$version
linux=${VENV:-.venv}/bin/python
own='.[alembic,cli]'
# Wine 8 cannot load what newer Rust compilers make: later versions of cryptography and Hypothesis, and obstore.
for_tests="aiosqlite cryptography<42 hypothesis<6.156 pexpect pytest pytest-timeout trustme"
unset PYTHONDONTWRITEBYTECODE # each program that a test starts would compile the library again
export WINEPREFIX="$PWD/.pythons/wine" WINEDEBUG=-all WINEDLLOVERRIDES="mscoree,mshtml,winedbg.exe,winemenubuilder.exe="

if [ ! -e "$folder/python.exe" ]; then
    command -v micromamba >/dev/null ||
        { echo "windows: install micromamba, which fetches Python for Windows from conda-forge" >&2 && exit 1; }
    echo "windows: installing conda-forge's Python $version into $folder" >&2
    rm -rf "$folder" # what an interrupted installation has left
    micromamba create --yes --quiet --no-pyc --prefix "$folder" --platform win-64 --override-channels \
        --channel conda-forge "python=$version" "python_abi=$version=*_cp$(echo "$version" | tr -d .)"
    rm -rf "$folder/lib" # micromamba has put pip where it would be on Linux
    # Wine 8 lacks what these two call, and shutil and platform do without them.
    echo 'import _winapi, sys; vars(_winapi).pop("CopyFile2", None); sys.modules["_wmi"] = None' \
        >"$folder/Lib/site-packages/wine.pth"
fi
if ! cmp -s pyproject.toml "$folder/pyproject.toml"; then
    echo "windows: installing this checkout and its dependencies" >&2
    # The pip of Linux has this machine's index and certificates, but does not know what only Windows needs.
    # It also takes what only Linux needs, a newer cryptography, and so gets two lists.
    for wanted in "$own" "$for_tests setuptools colorama tzdata"; do
        DQLITE_NATIVE=off "$linux" -m pip download --quiet --dest "$folder/wheels" --only-binary :all: \
            --platform win_amd64 --python-version "$version" $wanted
    done
    "$linux" -m tests.windows.host "$folder" -m ensurepip >/dev/null
    "$linux" -m tests.windows.host "$folder" -m pip --isolated install --quiet --disable-pip-version-check \
        --no-index --find-links "Z:$folder/wheels" --editable "$own" $for_tests
    cp pyproject.toml "$folder/pyproject.toml"
fi
exec "$linux" -m tests.windows.host "$folder" -m pytest -p tests.windows.plugin -p no:cacheprovider "$@"
