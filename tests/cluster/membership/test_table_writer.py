import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import trio

from cluster.membership.membership_table import MembershipTable, member_row
from cluster.membership.table_writer import REFRESH_S, MembershipWriter
from storage.blocking import run_inline
from tests.sim.bootstrap_nodes import node_id, view

WALL_MS = 1_700_000_000_000


async def test_the_table_follows_changes_and_recovers_from_errors(
    tmp_path: Path,
    autojump_clock: trio.testing.MockClock,
    nursery: trio.Nursery,
    caplog: pytest.LogCaptureFixture,
) -> None:
    def stored() -> set[str]:
        with closing(sqlite3.connect(table.path)) as connection:
            return {row[0] for row in connection.execute("SELECT node_id FROM cluster_membership")}

    rows = [member_row(view(n), phi=None, silent_s=None, now=0, wall_ms=WALL_MS) for n in (1, 2)]
    table = MembershipTable(str(tmp_path / "missing"))
    writer = MembershipWriter(table, lambda: rows, lambda: WALL_MS, run_inline)
    nursery.start_soon(writer.run)
    await trio.sleep(2.5 * REFRESH_S)
    assert (writer.failures, len(caplog.records)) == (3, 1)

    (tmp_path / "missing").mkdir()
    await trio.sleep(REFRESH_S)
    assert stored() == {node_id(1), node_id(2)}

    writer.remove(rows.pop().node_id)
    writer.remove(node_id(1))  # it has returned before the next write
    await trio.sleep(1)
    assert (stored(), writer.batches) == ({node_id(1)}, 2)
