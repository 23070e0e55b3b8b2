"""No message from a peer crashes the process or prevents its restart."""

from contextlib import suppress
from random import Random

import msgspec
import pytest

from cluster.replication.messages import Replicate, decode_messages
from storage.errors import CorruptionError
from tests.harness.effort import effort
from tests.sim.replication.script import Script
from tests.sim.replication.server import Process

EXTREMES = (-1, 0, 1, 2, (1 << 31) - 1, 1 << 32, (1 << 62) - 1, (1 << 64) - 1)


def distort(value: object, random: Random) -> object:
    """Change one part of a decoded MessagePack value."""
    match value:
        case bool():
            return not value
        case int():
            return random.choice((*EXTREMES, *[max(0, value - 1), min(value, 1 << 63) + 1] * 4))
        case bytes() if value:
            at = random.randrange(len(value))
            return value[:at] + bytes([random.choice((0, 1, 2, 3, 4, 6, 255))]) + value[at + 1 :]
        case dict():
            return {key: distort(item, random) for key, item in value.items()}
        case list() if value:
            at = random.randrange(len(value))
            changed = [distort(value[at], random)]
            middle = random.choice(([], [value[at]] * 2, *[changed] * 8))
            return [*value[:at], *middle, *value[at + 1 :]]
    return value


class Forgery(Script):
    """Messages change on their way. Nothing is promised about data then, so nothing checks it."""

    refused = 0

    def tick(self, process: Process) -> None:
        for peer, (connection, link) in list(process.connections.items()):
            queue = connection.queues[process.name]
            try:
                while queue and (data := queue.popleft()):
                    if self.random.random() < 0.3:
                        value = distort(msgspec.msgpack.decode(data), self.random)
                        data = msgspec.msgpack.encode(value)
                    with suppress(msgspec.DecodeError):
                        process.core.receive(link, decode_messages(data), self.now)
            except CorruptionError:
                self.refused += 1
                process.disconnect(peer, self.now)
        self.work(process)
        process.run_commands(9, self.now, self.clients.refuse)
        process.finish(self.now, self.crash)


def test_forged_messages_only_end_their_connection() -> None:
    refused = 0
    for seed in range(effort(20, 600)):
        script = Forgery(spare="D")
        script.random.seed(seed)
        for step in range(100):
            if script.leader():
                script.send(script.leader(), "INCR", b"n")
            if step % 15 == 14:
                script.random.choice((script.move, script.split, script.hand_over))("B", "")
            script.run_ticks(seconds=0.01)
        for name in script.names:
            script.stop(name)
            script.start(name)
        refused += script.refused
    assert refused


@pytest.mark.parametrize("field", ["appended", "fsynced"])
def test_an_acknowledgement_of_a_future_tick_is_refused(field: str) -> None:
    script = Script()
    tick = script.elect("A").core.state.tick
    empty = Replicate(0, False, 0, 0, [], [], {}, b"")
    with pytest.raises(CorruptionError, match="never sent"):
        script.inject("BA", msgspec.structs.replace(empty, **{field: tick}))
