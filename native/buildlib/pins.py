"""The C libraries in `dqlite_node`: their pinned versions, download URLs and build flags.

A digest covers the files that the build uses, not an archive. So any archive of that release will
do, and no server has to be trusted. `make pin ARGS=NAME` changes a version and its digest.
"""

from __future__ import annotations

from typing import NamedTuple


class Pin(NamedTuple):
    """A library. Paths are relative to the folder of its source; `{}` stands for a version."""

    name: str
    version: str
    digest: str
    oldest: str  #: the oldest version that may be used instead
    debian: str  #: its archive in the pool of Debian's source packages
    urls: tuple[str, ...]
    version_file: str
    used: str  #: a regular expression for the files that the build needs
    compiled: str  #: the same for those that it compiles
    includes: tuple[str, ...]  #: folders with headers; the first has the public ones
    flags: str


#: As in Debian's binary, there is no HAVE_XFS_XFS_H, and no _FILE_OFFSET_BITS, which would rename
#: mmap(). zig defines NDEBUG by itself. Versions before 1.18.6 can damage or lose data.
DQLITE = Pin(
    name="libdqlite",
    version="1.18.7",
    digest="3a14c9cbf1cf7cbdb62a7392acbc90838508547318d2f78fe56f09ec3d7879b4",
    oldest="1.18.6",
    debian="d/dqlite/dqlite_{}.orig.tar.gz",
    urls=("https://github.com/canonical/dqlite/archive/refs/tags/v{0}.tar.gz",),
    version_file="include/dqlite.h",
    used=r"LICENSE|(src|include)(/\w[\w.-]*)+\.[ch]",
    compiled=r"src/.*\.c",
    includes=("include", "."),
    flags='-std=c11 -UNDEBUG -DRAFT_API= -DDQLITE_VERSION_BUILD_TAG="" -DLZ4_AVAILABLE'
    " -DLZ4_ENABLED -DHAVE_LINUX_AIO_ABI_H -DDQLITE_ASSERT_WITH_BACKTRACE -DHAVE_BACKTRACE_H",
)

#: Users' statements and schemas rely on these: tests/member/test_sqlite_features.py.
_SQLITE_OPTIONS = """
    ALLOW_ROWID_IN_VIEW ENABLE_COLUMN_METADATA ENABLE_DBPAGE_VTAB ENABLE_DBSTAT_VTAB ENABLE_FTS3
    ENABLE_FTS3_PARENTHESIS ENABLE_FTS4 ENABLE_FTS5 ENABLE_LOAD_EXTENSION ENABLE_MATH_FUNCTIONS
    ENABLE_PERCENTILE ENABLE_PREUPDATE_HOOK ENABLE_RTREE ENABLE_SESSION ENABLE_STMTVTAB
    ENABLE_UNLOCK_NOTIFY ENABLE_UPDATE_DELETE_LIMIT HAVE_ISNAN LIKE_DOESNT_MATCH_BLOBS
    MAX_DEFAULT_PAGE_SIZE=32768 MAX_SCHEMA_RETRY=25 MAX_VARIABLE_NUMBER=250000 SECURE_DELETE SOUNDEX
    STRICT_SUBTYPE THREADSAFE=1 USE_URI
"""
#: The full source, from which native/libdqlite/sqlite.sh makes the folder `generated`. That has
#: corrected copies of three files.
SQLITE = Pin(
    name="sqlite",
    version="3.53.4",
    digest="7883b31397ebf269fbbeb9a04019611f56e8784f3f830601cc9320c959b4a9ce",
    oldest="3.53.0",
    debian="s/sqlite3/sqlite3_{}.orig.tar.xz",
    urls=(
        "https://github.com/sqlite/sqlite/archive/refs/tags/version-{0}.tar.gz",
        "https://sqlite.org/src/tarball/version-{0}/sqlite.tar.gz",
    ),
    version_file="VERSION",
    used=r"LICENSE\.md|VERSION|manifest(\.\w+)?|autosetup/jimsh0\.c"
    r"|src/(?!test|tcl|shell)[\w.]+\.([chy]|in)"
    r"|tool/(lemon|lempar|mk(keywordhash|sourceid|opcode[ch]|sqlite3h|pragmatab|ctimec))\.(c|tcl)"
    r"|ext/(fts3|fts5|rtree)/(?!\w*test)\w+\.[chy]"
    r"|ext/(fts5/tool/mkfts5c\.tcl|misc/stmt\.c|session/\w+\.h)",
    compiled=r"(?!src/(expr|where|wherecode)\.c)(src|generated|ext/fts3|ext/misc)/\w+\.c"
    r"|ext/rtree/rtree\.c",
    includes=("generated", "src", "ext/fts3", "ext/rtree"),
    flags="-DNDEBUG -DSQLITE_CORE -DHAVE_FDATASYNC -DHAVE_GMTIME_R -DHAVE_LOCALTIME_R "
    + " ".join(f"-DSQLITE_{each}" for each in _SQLITE_OPTIONS.split()),
)

UV = Pin(
    name="libuv",
    version="1.50.0",
    digest="c377cb4986114db78b3e34dcb0a63828634862444b373ccb1198f0c98a3f07f2",
    oldest="1.50.0",
    debian="libu/libuv1/libuv1_{}.orig.tar.gz",
    urls=(
        "https://github.com/libuv/libuv/archive/refs/tags/v{0}.tar.gz",
        "https://dist.libuv.org/dist/v{0}/libuv-v{0}.tar.gz",
    ),
    version_file="include/uv/version.h",
    used=r"LICENSE(-extra)?|include/(uv/)?\w+\.h|src/[\w-]+\.[ch]|src/unix/internal\.h"
    r"|src/unix/(async|core|dl|fs|getaddrinfo|getnameinfo|linux|loop|loop-watcher|pipe|poll|process"
    r"|proctitle|procfs-exepath|random-(devurandom|getrandom|sysctl-linux)|signal|stream|tcp|thread"
    r"|tty|udp)\.c",
    compiled=r"src/.*\.c",
    includes=("include", "src"),
    flags="-std=gnu11 -UNDEBUG -D_FILE_OFFSET_BITS=64",
)

LZ4 = Pin(
    name="lz4",
    version="1.10.0",
    digest="03d3215f8e4c942e185ecb31823179dca769287967af670d131100967610f0ca",
    oldest="1.10.0",
    debian="l/lz4/lz4_{}.orig.tar.gz",
    urls=("https://github.com/lz4/lz4/releases/download/v{0}/lz4-{0}.tar.gz",),
    version_file="lz4.h",
    used=r"LICENSE|(lz4|lz4frame|lz4hc|xxhash)\.[ch]",
    compiled=r".*\.c",
    includes=(".",),
    flags="",
)

PCRE2 = Pin(
    name="pcre2",
    version="10.48",
    digest="6416bad1d8859ef591c892b850b79d9a1c047c93c28396a2f177098e8d45d279",
    oldest="10.46",
    debian="p/pcre2/pcre2_{}.orig.tar.gz",
    urls=("https://github.com/PCRE2Project/pcre2/releases/download/pcre2-{0}/pcre2-{0}.tar.gz",),
    version_file="src/pcre2.h.generic",
    used=r"LICENCE\.md|src/(\w+\.h\.generic|pcre2_chartables\.c\.dist"
    r"|pcre2_(?!chartables|convert|dfa|dftables|fuzz|jit|printint|serialize|substitute)\w+\.[ch])",
    compiled=r"src/\w+\.c",
    includes=("src",),
    flags="-DHAVE_CONFIG_H -DHAVE_MEMMOVE -DPCRE2_CODE_UNIT_WIDTH=8 -DSUPPORT_UNICODE",
)

PINS = (DQLITE, SQLITE, UV, LZ4, PCRE2)
