#!/bin/sh
# Usage: sh .ci/engine.sh [ARCHITECTURE|source]        (amd64 or arm64; by default this machine's)
# Downloads from Debian what native/native_build.py builds into dqlite_node: libdqlite's source into
# .engines/download, and (not with `source`) the static libraries that members need, with their
# headers, into .engines/ARCHITECTURE.
# Nothing is installed, and no root rights are needed. What is there stays; remove the folder to have
# it fetched again.
set -eu
. .ci/debian.sh

tested=$(sed -n 's/^\([0-9][0-9.]*\) .*/\1/p' native/libdqlite/tested.txt | paste -sd ' ' -)
oldest=1.18.6 # those before can damage or lose data, and the driver refuses them
suites='unstable testing stable-backports stable'

own=$(dpkg --print-architecture 2>/dev/null || uname -m)
wanted=${1:-$own}
architecture=$wanted
[ "$wanted" != source ] || architecture=$own
folder=.engines/$architecture
download=.engines/download
state=$PWD/.engines/.apt-$wanted
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
index= # options of apt's tools

say() { printf 'engine: %s\n' "$*" >&2; }

fail() {
    say "$*"
    exit 1
}

# Gives apt lists, a cache and sources of its own, so that the system's stay as they are. Signatures
# are checked with the installed keyring.
use_own_apt() {
    host=$(mirror)
    if [ -z "$host" ] && [ "$(id -u)" -eq 0 ]; then
        apt update || : # a bare system has no lists
        host=$(mirror)
    fi
    [ -n "$host" ] && [ -e "$keyring" ] || return 1
    mkdir -p "$state/lists/partial" "$state/cache/archives/partial"
    : >"$state/status"
    cat >"$state/apt.conf" <<CONFIGURATION
Dir::Etc::sourcelist "$state/sources.list";
Dir::Etc::sourceparts "/dev/null";
Dir::Etc::preferences "/dev/null";
Dir::Etc::preferencesparts "/dev/null";
Dir::State::lists "$state/lists";
Dir::State::status "$state/status";
Dir::Cache "$state/cache";
APT::Architecture "$architecture";
APT::Architectures { "$architecture"; };
APT::Sandbox::User "root";
Debug::NoLocking "1";
Acquire::Languages "none";
Acquire::IndexTargets::deb::Contents-deb::DefaultEnabled "false";
CONFIGURATION
    export APT_CONFIG="$state/apt.conf"
    index='-o Dir::Cache::pkgcache=pkgcache.bin' # containers switch it off; each call would take 3 s more
}

# Sets `version` to that of libdqlite in a suite; to nothing where the mirror or the suite has none.
look_into() {
    suite=$1 version=
    printf 'deb [signed-by=%s] %s %s main\n' "$keyring" "$host" "$suite" >"$state/sources.list"
    say "reading the list of packages of Debian $suite"
    # shellcheck disable=SC2086
    apt $index update -o APT::Update::Error-Mode=any 2>>"$state/log" && version=$(candidate) || :
}

# shellcheck disable=SC2086
candidate() { apt-cache $index policy libdqlite-dev | sed -n 's/^ *Candidate: \([0-9.]*\).*/\1/p'; }

is_tested() { case " $tested " in *" ${version:-none} "*) ;; *) return 1 ;; esac }

is_newer() { dpkg --compare-versions "$1" gt "$2"; }

# Stays with the first suite that has a tested version, else with the newest that does no harm.
choose() {
    best=$oldest found=
    for each in $suites; do
        look_into "$each"
        ! is_tested || return 0
        if [ -n "$version" ] && ! is_newer "$best" "$version"; then
            best=$version found=$suite
        fi
    done
    [ -n "$found" ] || return 1
    look_into "$found"
}

# For want of Debian's own mirror.
choose_what_plain_apt_has() {
    unset APT_CONFIG
    index=
    suite="this system's own apt" version=$(candidate)
    [ -n "$version" ] && ! is_newer "$oldest" "$version"
}

has_source() { [ -n "${DQLITE_SOURCE:-}" ] || [ -e libdqlite-source ] || ls "$download"/dqlite_* >/dev/null 2>&1; }

has_libraries() { [ "$wanted" = source ] || [ -e "$folder/usr/include/pcre2.h" ]; }

# The build compares a tested version with its digest. So that one needs no signed list of sources, which
# takes seconds to read and which most systems have switched off: it lies beside the binary package.
# shellcheck disable=SC2086
download_tested() {
    package=$(apt-get $index download --print-uris libdqlite-dev | cut -d "'" -f 2)
    name=dqlite_$version.orig.tar.gz
    /usr/lib/apt/apt-helper -qq -o Acquire::Retries=3 download-file "${package%/*}/$name" "$PWD/$name" >/dev/null
}

download_signed() {
    if [ -n "${APT_CONFIG:-}" ]; then
        printf 'deb-src [signed-by=%s] %s %s main\n' "$keyring" "$host" "$suite" >>"$state/sources.list"
        apt update -o APT::Update::Error-Mode=any || return 1
    fi
    apt source --download-only libdqlite-dev
}

get_source() {
    is_tested || say "libdqlite $version is not tested yet, so the build will try it; tested: $tested"
    mkdir -p "$state/source" "$download"
    (cd "$state/source" && { { is_tested && download_tested; } || download_signed; }) ||
        fail "apt cannot download the source of libdqlite $version from $suite: name a copy with DQLITE_SOURCE"
    mv "$state"/source/dqlite_*.orig.tar.*z "$download"
    say "the source of libdqlite $version from $suite, in $download"
}

get_libraries() {
    roots='libsqlite3-dev libuv1-dev liblz4-dev libpcre2-dev'
    # shellcheck disable=SC2086
    names=$(apt-cache $index depends --recurse --important $roots | grep '^lib[a-z0-9.+-]*-dev$' | grep -v '^libc6' |
        sort -u)
    mkdir -p "$state/packages" "$state/unpacked"
    # shellcheck disable=SC2086
    (cd "$state/packages" && apt $index download $names) || fail "apt cannot download" $names
    for package in "$state"/packages/*.deb; do
        dpkg-deb -x "$package" "$state/unpacked"
        dpkg-deb -f "$package" Package Version | sed 's/.*: //' | paste -sd ' ' - >>"$state/unpacked/packages"
    done
    rm -rf "$folder"
    mv "$state/unpacked" "$folder"
    say "SQLite and the other libraries from $suite, for $architecture, in $folder"
}

! { has_source && has_libraries; } || exit 0
if has_libraries; then
    remedy="name the source of libdqlite $tested with DQLITE_SOURCE"
else
    remedy='install a wheel that was made on Debian, or name the libraries with DQLITE_ENGINE'
    has_source || remedy="$remedy and the source with DQLITE_SOURCE"
fi
remedy="$remedy (see docs/how-to/install.md)"
command -v apt-get >/dev/null && command -v dpkg-deb >/dev/null ||
    fail "this system has no apt-get, which downloads libdqlite and its libraries: $remedy"
rm -rf "$state"
mkdir -p "$state"
{ use_own_apt && choose; } || choose_what_plain_apt_has || {
    [ ! -e "$state/log" ] || cat "$state/log" >&2 # why apt could not read a suite
    fail "apt finds no libdqlite $oldest or later (Ubuntu has none; Debian testing and unstable do): $remedy"
}
has_source || get_source
has_libraries || get_libraries
rm -rf "$state"
