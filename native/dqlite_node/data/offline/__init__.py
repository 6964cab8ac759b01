"""Operations on a data directory while libdqlite is not running, such as bootstrap and recovery."""
