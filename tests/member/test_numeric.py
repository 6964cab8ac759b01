"""The functions numeric_*()."""


def test_sums_are_exact(raw):
    assert raw.query("SELECT numeric_add(0.1, 0.2), numeric_sum(0.1)") == [(0.3, 0.1)]
