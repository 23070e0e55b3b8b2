"""Histories in which stopped or paused nodes miss moves, and keep old maps after a recovery.

The operator accepts a loss or restores older copies. Clients then begin at once, while the nodes
with old maps run and the network is divided at random. No write that is acknowledged after the
recovery may be lost, and no marker that a remaining voter has applied.
"""

from itertools import product

import attrs

from tests.sim.replication.old_maps import OldMapWorld


class MissedMoveWorld(OldMapWorld):
    """One history."""

    homes = ("ABCD", "ABCDE", "ABCDEH", "ABCDEHI")

    def run(self) -> None:
        random, faulty, maps = self.random, self.mixture, self.maps
        self._write_markers()
        self._change_partitions(random.choice((0, 0, 1)))
        former = maps.newest.partitions[1].voters
        away = self._pause_or_stop(former)
        backups = {n: self.back_up(n) for n in self.names if n != away and not self.loses}
        self.behind = (away, *[name for name in self.names if random.random() < 0.15])
        self._move_away(former)
        self._change_partitions(random.choice((0, 0, 1, 2)))
        failing = self._choose_failing(former, away)
        self._keep_down(failing)
        self._calm_down()
        for process in self.processes.values():
            process.store.request_sync()  # a marker may now have only one copy
        self.finish_syncs()
        if self.loses:
            self._recover(failing)
        else:
            self._restore({name: backups[name] for name in failing})
        newest = self._find_voters_markers(self.marked)
        if newest is None:
            self.counts["histories with a partition in no backup"] = 1
            return
        self.absent.clear()
        self._begin_clients()
        if random.random() < 0.5:
            self._begin_faults(faulty)
        self.mixture = attrs.evolve(self.mixture, requests=0.5)
        self._divide_network()
        self.behind = ()
        self._check_end(newest)

    def _pause_or_stop(self, voters: tuple[str, ...]) -> str:
        """Pauses the first partition's leader until the recovery, or stops one of its voters."""
        if self.random.random() < 0.3:
            for name, process in self.processes.items():
                if 1 in process.core.groups and process.core.groups[1].is_serving:
                    self.paused[name] = float("inf")
                    return name
        name = self.random.choice(voters)
        self._keep_down([name])
        return name

    def _move_away(self, former: tuple[str, ...]) -> None:
        """Moves the first partition, mostly to nodes that have no copy yet."""
        random, maps = self.random, self.maps
        names = sorted(maps.nodes_in("dc1"), key=lambda n: random.random() + 0.7 * (n in former))
        self.log(f"group 1 should be on {names[: len(former)]}")
        maps.move(1, names[: len(former)])
        self.run_until(lambda: not maps.newest.has_moves, 2)
        self._request_markers(self.marked, maps.newest.epoch)
        self.run_steps(random.choice((10, 100)))

    def _choose_failing(self, former: tuple[str, ...], away: str) -> list[str]:
        """Returns most of the first partition's voters, or its former voters, or any nodes."""
        random, voters = self.random, self.maps.newest.partitions[1].voters
        most = random.sample(voters, len(voters) // 2 + 1)
        some = random.sample(self.names, random.randint(2, len(self.names) - 1))
        names = random.choice((most, some) if self.loses else (most, some, former))
        return [name for name in names if name != away]

    def _divide_network(self) -> None:
        """Cuts off the nodes with old maps and some others, a few times.

        Some of them get the new map while they are cut off.
        """
        random = self.random
        for _ in range(random.randint(1, 4)):
            side = {n for n in self.names if random.random() < (0.9 if n in self.behind else 0.5)}
            until = self.now + random.choice((0.3, 1))
            self.log(f"{sorted(side)} are cut off")
            for one, other in product(side, set(self.names) - side):
                self.stalled[one + other] = self.stalled[other + one] = until
            self.run_until(lambda: False, random.random() * (until - self.now))
            self.behind = [name for name in self.behind if random.random() < 0.7]
            self.run_until(lambda: False, until - self.now + random.choice((0, 0.02, 0.1, 0.3)))
