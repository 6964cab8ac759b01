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
#: All of them. A program's own function of such a name may give other results.
ADDED_FUNCTIONS = NUMERIC_FUNCTIONS | {"regexp", "unicode_fold", "zone_local", "zone_utc"}
