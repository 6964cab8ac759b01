"""A run of migrations: one at a time, stored as it was logged, with foreign keys kept whole."""

#: Tables that this package creates; autogenerate ignores them.
OWN_TABLES = frozenset(
    {"dqlite_transactions", "dqlite_load", "dqlite_csv_load", "dqlite_migration_lock"}
)
