#!/bin/bash
# Usage: bash .ci/docker.sh FOLDER COMMAND...
# Runs COMMAND in a copy of this clone, beside a private Docker engine. Needs root on Debian.
# The engine has its root in FOLDER, its own processes, and a network with no route out. It pulls
# nothing: Debian with conda-forge's Python stands in for the base image. FOLDER keeps the build cache.
# COMMAND sees FOLDER/programs as /programs.
set -euo pipefail

VERSION=3.15
IMAGE=python:$VERSION-slim-trixie

fail() { echo "$*" >&2; exit 1; }

# Prints what the Dockerfiles and the tests install with pip.
requirements() {
    cat examples/fastapi/requirements.txt
    printf '%s\n' gunicorn pytest pytest-timeout
    "$python" - <<'PY'
import tomllib

from tests.support.reader import PROJECT

file = tomllib.loads(PROJECT.read_text("utf-8"))
wanted = file["build-system"]["requires"] + file["project"]["dependencies"]
for extra in ("alembic", "archive", "cli", "metrics", "sqlalchemy"):
    wanted += file["project"]["optional-dependencies"][extra]
print(*(each for each in wanted if not each.startswith("dqlite-python")), sep="\n")
PY
}

# Usage: install_debian FOLDER OPTION...
install_debian() {
    local mirror
    mirror=$(PYTHONPATH=native "$python" -c 'from buildlib import apt; print(apt.mirror())')
    unshare --mount mmdebstrap --variant=apt "${@:2}" trixie "$1" "$mirror"
    echo 'nameserver 127.0.0.1' >"$1/etc/resolv.conf"
    micromamba create --yes --quiet --always-copy --prefix "$1/opt/python" --relocate-prefix /opt/python \
        --override-channels --channel conda-forge pip "python=$VERSION" "python_abi=$VERSION=*_cp${VERSION/./}"
    ln -s /opt/python/bin/{python,python3,pip} "$1/usr/bin"
}

# The stand-in has all that the Dockerfiles download in /offline: gcc, the C sources, and wheels.
make_stand_in() {
    local base=$root/base index
    # shellcheck disable=SC2016
    install_debian "$base" --include=passwd \
        --customize-hook='mkdir -p "$1/offline/partial"' \
        --customize-hook='chroot "$1" apt-get install -dy --no-install-recommends -oDir::Cache::archives=/offline gcc libc6-dev'
    index=dists/trixie/main/binary-$(dpkg --print-architecture)/Packages
    (cd "$base/offline" && dpkg-scanpackages . | install -D /dev/stdin "$index")
    echo 'deb [trusted=yes] copy:/offline trixie main' >"$base/etc/apt/sources.list"
    PYTHONPATH=native "$python" - "$base/offline/pool/main" <<'PY'
import pathlib, sys
from buildlib import apt, pins

for name in (pin.debian.format(pin.version) for pin in pins.PINS):
    file = pathlib.Path(sys.argv[1], name)
    file.parent.mkdir(parents=True)
    apt.download(name, file)
PY
    requirements | "$python" -m pip download --quiet --no-cache-dir --only-binary :all: \
        --python-version $VERSION --dest "$base/offline/wheels" --requirement /dev/stdin
}

make_root() {
    sh .ci/bootstrap.sh containers
    rm -rf --one-file-system "$root"
    install_debian "$root" \
        --include=docker.io,docker-cli,docker-buildx,docker-compose,mount,iproute2,procps,curl,openssl,git \
        --include=containernetworking-plugins,etcd-server # for kubernetes.sh
    make_stand_in
    requirements >"$root/requirements.txt"
    chroot "$root" /usr/bin/env -i /bin/sh -ec '/usr/bin/python3 -m venv /venv
        /venv/bin/pip install --quiet --no-compile --no-index --find-links /base/offline/wheels -r /requirements.txt'
}

# Prints this process's control group in each hierarchy.
own_groups() {
    while IFS=: read -r _ controllers path; do
        if [ -n "$controllers" ]; then
            echo "/sys/fs/cgroup/${controllers#name=}${path%/}"
        elif unified=$(findmnt --first-only --noheadings --types cgroup2 --output TARGET); then
            echo "$unified${path%/}"
        fi
    done </proc/self/cgroup
}

# The containers' control groups lie below the caller's, whose limits therefore hold.
make_groups() {
    mapfile -t groups < <(own_groups | sed "s|\$|/dqlite-docker-$$|")
    trap remove_groups EXIT
    for group in "${groups[@]}"; do
        mkdir "$group" || fail 'containers need control groups, which this process may not make'
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$group/$file" ] || cat "$group/../$file" >"$group/$file"
        done
    done
}

# A group stays busy until the kernel has ended the namespace's last process.
remove_groups() {
    for _ in {1..300}; do
        find "${groups[@]}" -depth -type d -delete 2>/dev/null || :
        [ -n "$(ls -d "${groups[@]}" 2>/dev/null)" ] || return 0
        sleep 0.2
    done
    fail "cannot delete the control groups ${groups[*]}"
}

mount_devices() {
    mount -t tmpfs -o mode=755 dev dev
    for device in null zero full random urandom tty; do
        touch dev/$device
        mount --bind /dev/$device dev/$device
    done
    mount --mkdir -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    mount --mkdir -t tmpfs shm dev/shm
    ln -s /proc/self/fd pts/ptmx dev
    ln -s fd/0 dev/stdin
    ln -s fd/1 dev/stdout
    ln -s fd/2 dev/stderr
    ln -s null dev/kmsg # a kubelet would read the machine's kernel log
}

# Docker and a kubelet set these for the whole machine. Here they find files that have their values
# already, and can write only the sysctls of their own network.
protect_sysctls() {
    mount --bind proc/sys/net proc/sys/net
    mount --rbind proc/sys proc/sys
    mount -o remount,bind,ro proc/sys
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=$(mktemp -p run)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "proc/sys/${setting%=*}"
    done
}

enter_root() {
    mount --bind "$root" "$root"
    cd "$root"
    mount --mkdir --bind -o ro "$folder/programs" programs
    mount_devices
    mount -t proc proc proc
    mount -t sysfs -o ro sys sys
    mount -t tmpfs run run
    mount -t tmpfs cgroup sys/fs/cgroup
    grep ' /sys/fs/cgroup[^ ]* cgroup' /proc/mounts | while read -r _ path type options _; do
        mount --mkdir -t "$type" -o "$options" cgroup ".$path"
    done
    protect_sysctls
    pivot_root . mnt
    hash -r
    umount --lazy /mnt
    ip link set lo up
}

start_engine() {
    dockerd --bip=172.17.0.1/16 --dns=172.17.0.1 >/dockerd.log 2>&1 &
    daemon=$!
    trap 'kill $daemon 2>/dev/null || :; wait $daemon || :' EXIT
    timeout 120 sh -c 'until docker info; do sleep 0.3; done' >/dev/null 2>&1 ||
        fail "Docker did not start: see $root/dockerd.log"
    docker image inspect $IMAGE >/dev/null 2>&1 || tar -cC /base . | docker import - $IMAGE \
        --change 'ENV PATH=/usr/sbin:/usr/bin:/opt/python/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/offline/wheels DQLITE_PLACES=apt'
}

[ $# -ge 2 ] || fail 'usage: bash .ci/docker.sh FOLDER COMMAND...'
folder=$(realpath -m "$1")
root=$folder/docker-root
shift

if [ -n "${IN_DOCKER_NAMESPACES:-}" ]; then
    enter_root
    start_engine
    cd /clone
    git init --quiet # the tests ask git for the files
    "$@"
    exit
fi

[ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null ||
    fail 'a private Docker engine needs root on Debian; to use your own, run: make containers OWN_DOCKER=1'
command -v micromamba >/dev/null || fail 'a private Docker engine needs micromamba, to fetch Python from conda-forge'
python=${VENV:-.venv}/bin/python
mkdir -p "$folder/programs"
exec 9>"$folder/lock"
flock --nonblock 9 || fail "another Docker engine is running in $folder"
digest=$({ echo $IMAGE; requirements; cat native/buildlib/pins.py; declare -f install_debian make_stand_in make_root; } | sha256sum)
if [ "$(cat "$root/digest" 2>/dev/null)" != "$digest" ]; then
    make_root
    echo "$digest" >"$root/digest"
fi
rm -rf "$root/clone"
mkdir "$root/clone"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -xC "$root/clone"
make_groups
(
    for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
    exec env -i HOME=/root PATH=/venv/bin:/usr/sbin:/usr/bin IN_DOCKER_NAMESPACES=1 OWN_DOCKER=1 \
        PIP_NO_INDEX=1 PIP_FIND_LINKS=/base/offline/wheels \
        unshare --net --mount --uts --ipc --cgroup --pid --kill-child bash "$0" "$folder" "$@"
)
