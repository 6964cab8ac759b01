"""SQL for the present, in SQLAlchemy's spelling. SQLite's clock has milliseconds."""

from __future__ import annotations

NOW = "strftime('%Y-%m-%d %H:%M:%f000', 'now')"
TIME_NOW = "strftime('%H:%M:%f000', 'now')"
#: Tells reflection and a later change of type what the model has. It must be inside parentheses.
WAS_NOW = "/* now() */"
#: The default of a `DateTime` for `now()`.
DEFAULT_NOW = f"({WAS_NOW} {NOW})"
