"""Which tables belong to a virtual table."""

from __future__ import annotations

from dqlite_dbapi.sql.virtual_tables import TableKinds, VirtualTable


def kinds(using, *names, declared=()):
    tables = [(name, f'CREATE TABLE "{name}" (a)') for name in names]
    listed = [("main", name, "shadow") for name in declared]
    return TableKinds.of([("Ä", f"CREATE VIRTUAL TABLE Ä USING {using}"), *tables], lambda: listed)


def test_built_in_module_owns_only_its_known_shadow_tables():
    found = kinds("FTS5(a)", "Ä_DATA", "Ä_content", "Ä_notes", "ä_data")
    assert (found.shadows, found.possible_shadows) == ({"Ä_data", "Ä_content"}, set())
    assert list(found.virtual) == ["Ä"]


def test_external_content_is_no_shadow_table_whatever_its_name():
    assert not kinds("fts5(a, content='Ä_content')", "Ä_content", declared=["Ä_content"]).shadows


def test_sqlite_vec_has_shadow_tables_that_it_does_not_declare():
    found = kinds("vec0(a FLOAT[3])", "Ä_vector_chunks00", "Ä_notes", "notes")
    assert (found.shadows, found.possible_shadows) == ({"Ä_vector_chunks00"}, {"Ä_notes"})


def test_an_unknown_module_may_own_each_table_that_begins_with_its_name():
    found = kinds("other", "Ä_index", "Ä_more", "Äb", declared=["Ä_index"])
    assert (found.shadows, found.possible_shadows) == ({"Ä_index"}, {"Ä_more"})


def test_case_folding_of_names_is_ascii_only():
    table = VirtualTable.of("s", "CREATE VIRTUAL TABLE s USING fts5(ÖL, content='ÄPFEL')")
    assert (table.columns, table.options) == (('"Öl"',), {"content": "Äpfel"})
