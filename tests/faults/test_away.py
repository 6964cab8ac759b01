"""The fault "away, log cut" comes to its end whichever member it chooses."""

from tests.faults.matrix.faults.disks import AwayUntilLogWasCut
from tests.faults.matrix.plans import Choice, plan
from tests.faults.matrix.runner import run_pair


def test_follower_catches_up_after_falling_behind_the_log_twice(monkeypatch, tmp_path):
    chosen_before = []

    def the_same_follower(fault):
        chosen_before.append((fault.rig.leader() + 1) % fault.hosts)
        return chosen_before[0]

    monkeypatch.setattr(AwayUntilLogWasCut, "often_the_leader", the_same_follower)
    monkeypatch.setattr(AwayUntilLogWasCut, "rest", (0.0, 0.0))
    chosen = [Choice("three", "copies", AwayUntilLogWasCut.name, rounds=2)]
    [pair] = plan(chosen, seconds=0, clients=8, seed=1, folder=tmp_path)
    result = run_pair(pair)
    assert result.passed, result.problems
    assert "took the lead" in result.notes[1]
