"""Commands of the simulated clients. Servers and the linearizability checker share them."""

from collections.abc import Callable, Hashable
from random import Random

from tests.sim.replication.maps import SLOTS_EACH, first_slot

Command = tuple[Hashable, ...]
Read = Callable[[bytes], bytes | None]
Write = Callable[[bytes, bytes], None]


def run(command: Command, read: Read, write: Write) -> Hashable:
    """Run a command and return its result."""
    match command:
        case ("MULTI", *commands):
            return tuple([run(inner, read, write) for inner in commands])
        case ("GET", key):
            return read(key)
        case ("SET", key, value):
            write(key, value)
            return True
        case ("SETNX", key, value):
            if read(key) is not None:
                return False
            write(key, value)
            return True
        case ("APPEND", key, value):
            new = (read(key) or b"") + value
            write(key, new)
            return len(new)
        case ("INCR", key):
            number = int(read(key) or b"0") + 1
            write(key, b"%d" % number)
            return number
    raise AssertionError(command)


def apply(state: Hashable, command: Command) -> tuple[Hashable, Hashable]:
    """Run a command on a state made of (key, value) pairs; return the new state and the result."""
    values = dict(state)
    result = run(command, values.get, values.__setitem__)
    return tuple(sorted(values.items())), result


class Workload:
    """Which keys there are, and what clients do with them.

    Keys that occur in one MULTI are one object for the checker.
    """

    def __init__(self, groups: list[int], random: Random, prefix: bytes = b"") -> None:
        self._random = random
        self._number = 0
        #: (slot, kind, keys)
        self.objects: list[tuple[int, str, tuple[bytes, ...]]] = []
        kinds = random.sample(("string", "counter", "pair"), 2)
        for number, kind in enumerate(kinds):
            keys = tuple(
                prefix + b"%s%d" % (kind.encode(), i) for i in range(1 + (kind == "pair"))
            )
            slot = first_slot(groups[number % len(groups)]) + random.randrange(SLOTS_EACH)
            self.objects.append((slot, kind, keys))

    def next(self) -> tuple[int, int, Command]:
        """Return the number of an object, its slot and a command."""
        random = self._random
        number = random.randrange(len(self.objects))
        slot, kind, keys = self.objects[number]
        self._number += 1
        value = b"%d," % self._number
        key = keys[0]
        command: Command
        if random.random() < 0.4:
            command = ("GET", key)
        elif kind == "counter":
            command = ("INCR", key)
        elif kind == "string":
            command = random.choice(
                (("SET", key, value), ("SETNX", key, value), ("APPEND", key, value))
            )
        else:
            command = ("SET", key, value)
        if kind == "pair":
            command = ("MULTI", *[(command[0], key, *command[2:]) for key in keys])
        return number, slot, command
