"""Trimming with regard to consumer groups: limits, events and commands of a primary."""

from random import Random

import pytest

from compat_tests.raw_client import parse
from meridian_resp.transfer.received import for_replay
from tests.harness.simulated_server import SimulatedServer


@pytest.fixture
def server() -> SimulatedServer:
    """Has a stream of nine delivered entries, of which the second and third are pending."""
    made = SimulatedServer().open()
    entries = [f"XADD s {number} f v" for number in range(1, 10)]
    made.ask(made.connect(), *entries, "XGROUP CREATE s g $", "XCLAIM s g c 0 2 3 FORCE")
    return made


@pytest.mark.parametrize("mode", ["KEEPREF", "DELREF", "ACKED"])
def test_a_limited_trim_has_one_event_and_is_no_deletion(
    server: SimulatedServer, mode: str
) -> None:
    listener, client = server.connect(), server.connect()
    server.ask(client, "CONFIG SET notify-keyspace-events KA")
    server.ask(listener, "SUBSCRIBE __keyspace@0__:s")
    assert server.ask(client, f"XTRIM s MAXLEN ~ 0 LIMIT 3 {mode}") == b":3\r\n"
    assert b"max-deleted-entry-id\r\n$3\r\n0-0" in server.ask(client, "XINFO STREAM s")
    messages = server.ask(listener, "PING")
    assert messages.count(b"message") == messages.count(b"xtrim") == 1


@pytest.mark.parametrize(
    ("command", "length"),
    [
        ("XTRIM s MINID = 6-0 LIMIT 2 KEEPREF", 4),
        ("XTRIM s DELREF MAXLEN = 4 LIMIT 2", 4),
        ("XTRIM s MINID 6 ACKED", 6),
        ("XTRIM s MAXLEN 8 ACKED", 8),
        ("XTRIM s MAXLEN 1 ACKED", 2),
        ("XADD s MINID = 6-0 10 ACKED LIMIT", 5),
        ("XTRIM s MAXLEN = 7 LIMIT 0 ACKED", 7),
        ("XTRIM s MINID = 6 DELREF", 4),
        ("XTRIM s MINID = 6-0 ACKED", 6),
        (f"XTRIM s MINID = {2**64 - 1}-{2**64 - 1} DELREF", 0),
        ("XADD s ACKED MINID = 10-0 10 f v", 3),
        ("XADD s DELREF MINID = 10-0 11 f v", None),
        ("XTRIM s MINID = 6-0 DELREF", None),
        ("XTRIM s MAXLEN = 7 ACKED", None),
        ("XTRIM s MAXLEN 7 ACKED", None),
        ("XTRIM s MINID = 2-0 acked", None),
        ("XADD s DELREF MINID = 1-0 10 f v", None),
    ],
)
def test_a_command_of_a_primary_fails_unless_its_result_is_certain(
    server: SimulatedServer, command: str, length: int | None
) -> None:
    client = server.connect()
    reply = server.ask(client, b" ".join(for_replay(command.encode().split())).decode())
    assert (b"does not determine" in reply) == (length is None)
    assert server.ask(client, "XLEN s") == b":%d\r\n" % (9 if length is None else length)


def test_a_rewritten_id_is_certain_while_no_later_entry_is_removable(
    server: SimulatedServer,
) -> None:
    client = server.connect()
    command = b" ".join(for_replay(b"XTRIM s MINID = 2-0 ACKED".split())).decode()
    assert server.ask(client, "XGROUP SETID s g 3", command) == b"+OK\r\n:1\r\n"
    assert b"does not determine" in server.ask(client, "XGROUP DESTROY s g", command)


def test_the_lag_is_the_number_of_undelivered_entries_or_unknown() -> None:
    server, rng, known = SimulatedServer().open(), Random(1), 0
    client = server.connect()
    server.ask(client, "XGROUP CREATE s g 0 MKSTREAM")
    for top in range(10, 1000):
        count, near = rng.randrange(6), top - rng.randrange(8)
        commands = [
            *[f"XADD s {top} f v"] * 6, *["XREADGROUP GROUP g c COUNT 1 STREAMS s >"] * 3,
            f"XTRIM s MAXLEN {count}", f"XTRIM s MAXLEN {count} ACKED", f"XDEL s {near}",
            rng.choice([f"XACK s g {near}", f"XGROUP SETID s g {near}"]),
        ]  # fmt: skip
        server.ask(client, rng.choice(commands))
        *_, last_id, _, _, _, lag = parse(server.ask(client, "XINFO GROUPS s"))[0]
        undelivered = parse(server.ask(client, f"XRANGE s ({last_id.decode()} +"))
        assert lag in (None, len(undelivered)), top
        known += lag is not None
    assert known > 500  # deletions and SETID make it unknown
