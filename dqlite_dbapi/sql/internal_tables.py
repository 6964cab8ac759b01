"""The tables that this package creates in a user's database.

Their names and columns are stored data: existing tables must stay usable as they are.
"""

#: The tokens of `run_transaction`, see `core.exactly_once`; and the records of `dqlite-py undo`.
TOKEN_TABLE = "dqlite_transactions"  # noqa: S105 - no secret
#: The progress of a restore in several transactions; see `loading.rows`.
LOAD_TABLE = "dqlite_load"
#: The progress of CSV loads; see `cli.csv_load`.
CSV_LOAD_TABLE = "dqlite_csv_load"
#: The lease of a run of migrations; see `sqlalchemy_dqlite.migrations.run.lock`.
MIGRATION_LOCK_TABLE = "dqlite_migration_lock"

#: A load drops these when it ends. `native/member/statements/authorizer.c` names them too, so that
#: the history does not show that as a DROP; a test compares the two lists.
PROGRESS_TABLES = frozenset({LOAD_TABLE, CSV_LOAD_TABLE})
#: All of them. Alembic's autogenerate ignores these.
OWN_TABLES = PROGRESS_TABLES | {TOKEN_TABLE, MIGRATION_LOCK_TABLE}
