from __future__ import annotations

import trio

from cluster.requests import Answer, Form
from meridian_resp.session.cluster_port import ClusterPort, SlotMarks
from tests.harness.fake_cluster import FakeCluster, node_id


def test_the_cluster_in_memory_is_a_port() -> None:
    port: ClusterPort = FakeCluster(1)
    assert port.map() is None and port.slot_view() is None
    answers: list[Answer] = []
    port.request_nowait(Form(), answers.append)
    assert answers == [trio.run(port.request, Form())]


def test_marks_are_forgotten_by_slot_or_altogether() -> None:
    marks = SlotMarks()
    marks.migrating = {1: node_id(2), 2: node_id(2)}
    marks.importing = {1: node_id(3), 4: node_id(3)}
    marks.clear([1, 9])
    assert (marks.migrating, marks.importing) == ({2: node_id(2)}, {4: node_id(3)})
    marks.clear()
    assert (marks.migrating, marks.importing) == ({}, {})
