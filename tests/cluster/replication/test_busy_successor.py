"""A node that runs a long script sends keepalives, but reads no messages."""

from tests.sim.replication.script import Script


def run_while_busy(script: Script, busy: str, seconds: float) -> float:
    """Runs the other nodes; returns the share of the time in which a leader served commands."""
    others, served = script.names.replace(busy, ""), []
    end = script.now + seconds
    while script.now < end:
        for name in others:
            script.processes[name].core.state.links[busy].busy_at = script.clock(name)
            script.inject(busy + name)
        script.run_ticks(others, seconds=0.02)
        served.append(bool(script.leader()))
    return sum(served) / len(served)


def test_a_busy_preferred_leader_is_asked_less_and_less_often() -> None:
    script = Script()
    script.elect("B")
    assert run_while_busy(script, "A", seconds=30) > 0.9
    assert script.run_ticks(until=lambda: script.leads("A"), seconds=60)


def test_a_resigning_leader_turns_to_another_successor() -> None:
    script = Script()
    script.elect("B")
    script.processes["B"].core.resign()
    run_while_busy(script, "A", seconds=3)
    assert script.leads("C")


def test_a_successor_that_was_busy_earlier_is_preferred_to_one_that_is_busy_now() -> None:
    script = Script()
    script.elect("B")
    script.send("B", "SET", b"k", b"v")  # A lacks this entry, so it is not asked to campaign
    run_while_busy(script, "A", seconds=22)
    script.run_ticks(seconds=0.5)
    assert script.leads("B")
    script.processes["B"].core.resign()
    run_while_busy(script, "C", seconds=1)
    assert script.leads("A")
