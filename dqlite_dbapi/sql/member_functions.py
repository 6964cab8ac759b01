"""The names of the SQL functions that our members add to SQLite's, for applications."""

from __future__ import annotations

#: They compute with decimals: native/member/functions/numeric.c.
NUMERIC_FUNCTIONS = frozenset(
    {
        "numeric_add", "numeric_sub", "numeric_mul", "numeric_div", "numeric_floordiv",
        "numeric_mod", "numeric_value", "numeric_abs", "numeric_round", "numeric_read",
        "numeric_cast", "numeric_store", "numeric_low", "numeric_high", "numeric_sum",
        "numeric_avg", "numeric_carry",
    }
)  # fmt: skip
#: They change the case of all alphabets, or bound the result: unicode_fold.c in the same folder.
LETTER_FUNCTIONS = frozenset({"unicode_lower", "unicode_upper", "ascii_from", "ascii_to"})
#: In a view, all of those and `unicode_fold` have this before their names.
IN_VIEW = "dqlite_view_"
#: All of them. A program's own function of such a name may give other results.
ADDED_FUNCTIONS = (
    NUMERIC_FUNCTIONS | LETTER_FUNCTIONS | {"regexp", "unicode_fold", "zone_local", "zone_utc"}
)
