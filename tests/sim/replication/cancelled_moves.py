"""Histories in which a move is cancelled before its report, and former voters are then restored.

Most nodes of the move are down meanwhile, and return while clients write. No marker that a
remaining voter has applied may be lost, even if the map does not list that voter.
"""

from cluster.metadata.commands import CancelMove, StartMoves
from cluster.metadata.unreported_moves import nodes_to_ask
from cluster.replication.configuration import decode_configuration
from tests.sim.replication.old_maps import OldMapWorld


class CancelledMoveWorld(OldMapWorld):
    """One history."""

    homes = ("ABCD", "ABCDE", "ABCDEH", "ABCDEHI")

    def run(self) -> None:
        random, faulty, maps = self.random, self.mixture, self.maps
        self._write_markers()
        self._change_partitions(random.choice((0, 0, 1)))
        self.heal()
        former = maps.newest.partitions[1].voters
        away, *failing = random.sample(former, len(former))
        backups = {name: self.back_up(name) for name in failing}
        self._keep_down([away] if random.random() < 0.7 else [])
        maps.withholds_moves = True
        added = self._move_first_partition()
        self.run_until(lambda: False, random.choice((0.01, 0.05, 0.5, 1)))
        self._request_markers(self.marked, maps.newest.epoch + 1)
        self.run_steps(random.choice((10, 100)))
        for process in self.processes.values():
            process.store.request_sync()  # a marker may now have only one copy
        self.finish_syncs()
        self._keep_down([name for name in added if random.random() < 0.8] + failing)
        self._calm_down()
        if self.loses and not nodes_to_ask(maps.newest, failing[:1]):
            self._accept_loss(failing[:1])
            del backups[failing[0]]
        elif random.random() < 0.5:
            maps.apply(CancelMove(1))
        else:
            self._move_first_partition()
        self.absent.discard(away)
        self.run_steps(random.choice((0, 100)))
        self._restore(backups)
        newest = self._find_voters_markers(self.marked)
        if newest is None:
            self.counts["histories with a partition in no backup"] = 1
            return
        for slot, value in self._find_unlisted_markers():
            newest[slot] = max(value, newest[slot])
        maps.withholds_moves = False
        self.absent -= backups.keys()
        self._begin_clients()
        if random.random() < 0.3:
            self._begin_faults(faulty)
        self.run_until(lambda: False, random.choice((0, 0.3, 1.5)))
        self.absent.clear()
        self._check_end(newest)

    def _move_first_partition(self) -> list[str]:
        """Starts a move, mostly to nodes without a copy. Returns these nodes."""
        random, maps = self.random, self.maps
        voters = maps.newest.partitions[1].voters
        names = sorted(maps.nodes_in("dc1"), key=lambda n: random.random() + 0.7 * (n in voters))
        self.log(f"group 1 should be on {names[: len(voters)]}")
        maps.move(1, names[: len(voters)])
        assert maps.apply(StartMoves((1,)))
        return [name for name in names[: len(voters)] if name not in voters]

    def _find_unlisted_markers(self) -> list[tuple[int, int]]:
        """Returns the markers of the first partition on the nodes that have logged its move."""
        partition, markers = self.maps.newest.partitions[1], []
        for name in self.names:
            log = self.stores[name].logs.get(1)
            if log and name not in partition.voters:
                logged = decode_configuration(log.configuration[1])
                if name in logged.voters and logged.number >= partition.configuration:
                    markers += [it for it in self._find_markers(name) if it[0] in partition.slots]
        self.counts["histories with unlisted voters"] = int(bool(markers))
        return markers
