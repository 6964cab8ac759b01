"""An undo tells the rows and values of its commit from similar ones that were written later."""

from __future__ import annotations


def test_inserted_row_stays_if_it_was_changed_since(scene):
    scene.run("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    scene.mistake("INSERT INTO t VALUES (1, 'wrong'), (2, 'wrong')")
    scene.run("UPDATE t SET a = 'later' WHERE id = 2")
    scene.undo()
    assert scene.rows("SELECT * FROM t") == [(2, "later")]


def test_later_value_stays_in_a_column_that_the_commit_changed_in_another_row(scene):
    scene.run("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)")
    scene.run("INSERT INTO t VALUES (1, 'old', 'old'), (2, 'old', 'old')")
    scene.mistake("UPDATE t SET a = 'wrong' WHERE id = 1; UPDATE t SET b = 'wrong' WHERE id = 2")
    scene.run("UPDATE t SET b = 'later' WHERE id = 1")
    scene.undo()
    assert scene.rows("SELECT * FROM t") == [(1, "old", "later"), (2, "old", "old")]


def test_later_row_that_reuses_a_rowid_does_not_get_the_old_values(scene):
    scene.run("CREATE TABLE t (name, credit); INSERT INTO t VALUES ('first', 10), ('second', 20)")
    scene.mistake("UPDATE t SET credit = 0")
    scene.run("DELETE FROM t WHERE name = 'second'; INSERT INTO t VALUES ('later', 0)")
    scene.undo()
    assert scene.rows("SELECT rowid, * FROM t") == [(1, "first", 10), (2, "later", 0)]


def test_restored_row_that_was_changed_since_is_not_restored_again(scene):
    scene.run("CREATE TABLE t (a); INSERT INTO t VALUES ('old')")
    mistake = scene.mistake("DELETE FROM t")
    with scene.recording() as first_undo:
        scene.undo(mistake)
    scene.run("UPDATE t SET a = 'later'")
    scene.undo(first_undo)
    assert not scene.undo(mistake)
    assert scene.rows("SELECT * FROM t") == [("later",)]


def test_later_trigger_does_not_fire_however_it_spells_the_table(scene):
    scene.run("CREATE TABLE Item (a); CREATE TABLE log (a); INSERT INTO Item VALUES ('old')")
    scene.mistake("DELETE FROM Item")
    scene.run("CREATE TRIGGER added AFTER INSERT ON ITEM BEGIN INSERT INTO log VALUES (new.a); END")
    scene.undo()
    scene.run("INSERT INTO Item VALUES ('later')")
    assert scene.rows("SELECT * FROM Item") == [("old",), ("later",)]
    assert scene.rows("SELECT * FROM log") == [("later",)]
