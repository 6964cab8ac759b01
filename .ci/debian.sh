# For `.`, from the other scripts: what they ask of this machine's apt.

apt() { apt-get -qq -o Acquire::Retries=3 -o Dpkg::Use-Pty=0 "$@"; }
