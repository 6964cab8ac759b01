"""The fault "away, log cut" comes to its end whichever member it chooses."""

from tests.faults.matrix.faults.disks import AwayUntilLogWasCut
from tests.faults.matrix.runner import plan, run_pair


def test_a_follower_is_away_again_while_the_leader_holds_its_log(monkeypatch, tmp_path):
    def twice(fault, seconds, aim):
        follower = (fault.rig.leader() + 1) % fault.hosts
        fault.often_the_leader = lambda: follower
        for _ in range(2):
            fault._round()
            fault.settle()

    monkeypatch.setattr(AwayUntilLogWasCut, "run", twice)
    chosen = [("copies", AwayUntilLogWasCut.name)]
    [pair] = plan(chosen, seconds=0, clients=8, seed=1, folder=tmp_path)
    result = run_pair(pair)
    assert result.passed, result.problems
    assert "took the lead" in result.notes[1]
