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

# Three files are compiled from corrected copies: see tests/member/test_sqlite_features.py. An edit
# does nothing if a later SQLite has changed its line. 3.55.0 needs only that of wherecode.c.
#
# IN, and a search by a key, convert their operand to the other side's type. Give them a copy: a
# grouped query goes on using the value, and would return the text '007' as the number 7.
own_operand='if( nVector==1 ) sqlite3ExprCode(pParse, pLeft, rLhs = ++pParse->nMem); else'
own_key='if( iReg!=iTarget ) sqlite3VdbeAddOp2(pParse->pVdbe, OP_Copy, iReg, iTarget); iReg = iTarget;'
# NOT IN looks for a NULL only at the beginning of an index, so a descending one does not serve it.
no_descending='if( prRhsHasNull \&\& pIdx->aSortOrder[0] ) continue;'
# Within an OR, the constant in a partial index's condition does not stand in for its column. If
# the planner counts on that, the query fails with "internal query planner error".
outside_of_or='if( !(pWInfo->wctrlFlags \& WHERE_OR_SUBCLAUSE) )'
sed -e "s/^  rLhs = exprCodeVector(pParse, pLeft, &iDummy);\$/$own_operand &/" \
    -e "s/^ *if( pIdx->pPartIdxWhere!=0 ) continue;\$/& $no_descending/" ../src/expr.c >expr.c
sed "s/^ *iReg = sqlite3ExprCodeTarget(pParse, pX->pRight, iTarget);\$/& $own_key/" ../src/wherecode.c >wherecode.c
sed "s/^        if( pProbe->pPartIdxWhere ){\$/$outside_of_or &/" ../src/where.c >where.c
