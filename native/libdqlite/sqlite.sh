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

# Three files are compiled from corrected copies (tests/member/test_sqlite_features.py). No edit
# harms a later SQLite, and 3.55.0 needs none of them.
#
# IN, and a search in an index, convert their operand to the other side's type. Give them a copy:
# a grouped query goes on using the value, and would return the text '007' as the number 7.
sed 's/^  rLhs = \(exprCodeVector(pParse, pLeft, &iDummy);\)$/  if( nVector==1 ) sqlite3ExprCode(pParse, pLeft, rLhs = ++pParse->nMem); else rLhs = \1/' \
    ../src/expr.c >expr.c
sed 's/^      if( nReg==1 ){$/      if( 0 ){/' ../src/wherecode.c >wherecode.c
# Within an OR, the constant in a partial index's condition does not stand in for its column. If
# the planner counts on that, the query fails with "internal query planner error".
sed 's/^        if( pProbe->pPartIdxWhere ){$/        if( !(pWInfo->wctrlFlags \& WHERE_OR_SUBCLAUSE) \&\& pProbe->pPartIdxWhere ){/' \
    ../src/where.c >where.c
