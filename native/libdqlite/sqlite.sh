#!/bin/sh
# Usage, in SQLite's source: CC=cc sh sqlite.sh OPTION...
# Generates what its Makefile would, with its own tools, into the folder `generated`. The amalgamation
# has these files ready, but it lacks DELETE with LIMIT, and only one processor can compile it.
set -eu
mkdir generated
cd generated
CC="$CC -w -fno-sanitize=undefined" # zig checks for that by default
$CC -DHAVE_REALPATH -DJIM_COMPAT -o tcl ../autosetup/jimsh0.c
for tool in lemon mkkeywordhash mksourceid; do
    $CC "$@" -o $tool ../tool/$tool.c
done
./lemon "$@" -q -l -d. -T../tool/lempar.c ../src/parse.y
./lemon -q -l -d. -T../tool/lempar.c ../ext/fts5/fts5parse.y
./mkkeywordhash >keywordhash.h
cat parse.h ../src/vdbe.c | ./tcl ../tool/mkopcodeh.tcl >opcodes.h
./tcl ../tool/mkopcodec.tcl opcodes.h >opcodes.c
./tcl ../tool/mksqlite3h.tcl .. -o sqlite3.h
# This script would split the absolute paths of its files at spaces.
fts5=ext/fts5/tool/relative
sed 's|%dir%/|../ext/fts5/|' ../ext/fts5/tool/mkfts5c.tcl >../$fts5.tcl
for script in tool/mkpragmatab tool/mkctimec $fts5; do
    ./tcl ../$script.tcl
done
cp ../src/sqlite3ext.h .
rm tcl lemon mkkeywordhash mksourceid fts5parse.c ../$fts5.tcl
