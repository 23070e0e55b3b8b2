"""Histories in which the operator accepts and starts restored nodes one at a time.

That is the natural order, because each node refuses to start until it is accepted. Sometimes the
map lacks the last moves, or one more node is declared lost in between. No marker that a remaining
voter has applied may be lost, and no write that is acknowledged after the last step.
"""

from cluster.metadata.commands import AcceptOldCopy
from cluster.metadata.unreported_moves import nodes_to_ask
from tests.sim.replication.disk import Disk
from tests.sim.replication.old_maps import OldMapWorld


class RestoreInTurnWorld(OldMapWorld):
    """One history."""

    def run(self) -> None:
        random, maps = self.random, self.maps
        self._write_markers()
        backups = {}
        for name in random.sample(self.names, random.randint(2, len(self.names) - 1)):
            self._change_partitions(random.choice((0, 0, 0, 1)))
            backups[name] = self.back_up(name)
        intact = [name for name in self.names if name not in backups]
        self._keep_down(random.sample(intact, random.choice((0, 0, 1))))
        self._change_partitions(random.choice((0, 1, 2)))
        maps.withholds_moves = random.random() < 0.3
        self._change_partitions(1)
        lost = list(backups)[:1] if self.loses and random.random() < 0.5 else []
        self._keep_down(list(backups))
        self._calm_down()
        for name in intact:
            self.absent.discard(name)
        for name, disk in backups.items():
            self._replace_disk(name, Disk() if name in lost else disk)
        newest = self._find_voters_markers(self.marked)
        if newest is None:
            self.counts["histories with a partition in no backup"] = 1
            return
        waiting = random.sample(list(backups), len(backups))
        while waiting:
            name = waiting.pop(0)
            if name in lost and waiting and nodes_to_ask(maps.newest, lost):
                waiting.append(name)  # the command is refused until the restored nodes answer
            else:
                self._recover_one(name, is_lost=name in lost)
        self.run_steps(random.choice((0, 300)))
        maps.withholds_moves = False
        self._restart_clients()
        self._check_end(newest)

    def _recover_one(self, name: str, *, is_lost: bool) -> None:
        if is_lost:
            self._recover([name])
        else:
            self.log(f"the older copy of {name} is accepted")
            assert self.maps.apply(AcceptOldCopy(name))
            self.maps.record_start(name)
            self.disks[name].epoch = self.maps.newest.epoch
            self.absent.discard(name)
        self.run_until(lambda: False, self.random.choice((0.01, 0.2, 1)))
