"""Pub/sub: confirmations, messages, commands of subscribers, PUBSUB."""

from typing import TYPE_CHECKING

import pytest

from compat_tests.known_differences import reason_for
from compat_tests.raw_client import encode_command, parse
from compat_tests.test_blocking import block

if TYPE_CHECKING:
    from compat_tests.both import Both

KINDS = ("", "p", "s")


@pytest.mark.parametrize("kind", KINDS)
def test_confirmations(both: Both, kind: str) -> None:
    """Each channel gets one confirmation. A command without channels gets at least one."""
    both.do(f"{kind}unsubscribe")
    both.do(f"{kind}UNSUBSCRIBE", "a", "b")
    both.reply()
    both.do(f"{kind}subscribe", "a", "b", "a")
    both.reply()
    both.reply()
    both.do("PSUBSCRIBE", "other")
    both.do(f"{kind}unsubscribe", "b", "none")
    both.reply()
    both.do(f"{kind}unsubscribe", "a")
    both.do(f"{kind}unsubscribe")
    both.do(f"{kind}subscribe")
    both.silence()


def test_messages(both: Both) -> None:
    """Subscribers of channels, patterns and shard channels, in both versions of the protocol."""
    clients = [both.another(protocol) for protocol in (2, 3, 2, 3)]
    clients[0].do("SUBSCRIBE", "news")
    clients[1].do("SUBSCRIBE", "news")
    clients[1].do("PSUBSCRIBE", "n[a-f]*")
    clients[2].do("PSUBSCRIBE", "*")
    clients[3].do("SSUBSCRIBE", "news")
    assert both.do("PUBLISH", "news", "first") == 4
    assert both.do("PUBLISH", "none", b"\x00\r\n") == 1
    assert both.do("SPUBLISH", "news", "") == 1
    assert both.do("SPUBLISH", "none", "x") == 0
    for client, count in zip(clients, (1, 2, 2, 1), strict=True):
        for _ in range(count):
            client.reply()
        client.silence(0.01)


def test_commands_of_subscribers(both: Both) -> None:
    """RESP2 allows only a few commands until the last UNSUBSCRIBE; RESP3 allows all."""
    both.do("SUBSCRIBE", "a")
    for command in (
        ("PING",), ("PING", "x"), ("PING", "x", "y"), ("GET", "k"), ("get",), ("NOSUCH",),
        ("CLIENT", "GETNAME"), ("CLIENT", "NOSUCH"), ("MULTI",), ("PUBLISH", "b", "x"),
        ("EXEC",), ("AUTH", "x"), ("PUBSUB", "NUMPAT"), ("MONITOR", "x"),
    ):  # fmt: skip
        both.do(*command)
    both.do("UNSUBSCRIBE")
    both.do("GET", "k")
    both.do("PING")


def test_a_pause_of_writes_holds_messages_up(both: Both) -> None:
    both.do("CLIENT", "PAUSE", 600_000, "WRITE")
    publisher = both.another()
    block(publisher, "PUBLISH", "a", "x")
    both.do("CLIENT", "UNPAUSE")
    publisher.reply()


def test_a_client_gets_its_own_messages(both: Both) -> None:
    """In RESP3 the message precedes the reply to PUBLISH."""
    client = both.another(3)
    client.do("SUBSCRIBE", "a")
    client.do("PUBLISH", "a", "x")
    client.reply()
    client.silence(0.01)


def test_reset_and_quit_end_subscriptions(both: Both) -> None:
    for word in ("RESET", "QUIT"):
        client = both.another()
        client.do("SUBSCRIBE", "a", "b")
        client.reply()
        client.do("PSUBSCRIBE", "a")
        client.do("SSUBSCRIBE", "a")
        client.do(word)
        both.eventually(0, "PUBLISH", "a", "x")
        both.do("PUBSUB", "CHANNELS")
        both.do("PUBSUB", "SHARDCHANNELS")
        both.do("PUBSUB", "NUMPAT")


def test_transactions(both: Both) -> None:
    """Subscribing and publishing in MULTI."""
    listener = both.another()
    listener.do("SUBSCRIBE", "a")
    both.pipeline(("MULTI",), ("SET", "k", 1), ("PUBLISH", "a", "done"), ("EXEC",))
    listener.reply()
    both.do("MULTI")
    both.do("SUBSCRIBE", "b")
    both.do("PING")
    both.do("EXEC")


def test_a_transaction_publishes_to_its_client(both: Both) -> None:
    reason_for("pushes-in-transactions")
    client = both.another(3)
    client.do("SUBSCRIBE", "a")
    client.do("MULTI")
    client.do("PUBLISH", "a", "x")
    client.send_bytes(encode_command("EXEC"))
    assert client.redis.read_reply().startswith(b"*1\r\n>3\r\n")
    assert parse(client.meridian.read_reply()) == [b"message", b"a", b"x"]
    assert parse(client.meridian.read_reply()) == [1]


def test_replies_switched_off(both: Both) -> None:
    """Confirmations and messages are still sent."""
    client = both.another(3)
    client.send_bytes(encode_command("CLIENT", "REPLY", "OFF") + encode_command("PING"))
    client.do("SUBSCRIBE", "a")
    client.send_bytes(encode_command("PUBLISH", "a", "x"))
    client.reply()
    client.do("CLIENT", "REPLY", "ON")


def test_pubsub(both: Both) -> None:
    listener, other = both.another(), both.another()
    listener.do("SUBSCRIBE", "a1")
    listener.do("PSUBSCRIBE", "a*")
    other.do("PSUBSCRIBE", "a*")
    other.do("SUBSCRIBE", "a1")
    other.do("SUBSCRIBE", "b")
    other.do("SSUBSCRIBE", "s")
    both.unordered("PUBSUB", "CHANNELS")
    for command in (
        ("CHANNELS", "a?"), ("CHANNELS", "a", "b"), ("NUMSUB",), ("NUMSUB", "a1", "b", "c"),
        ("NUMPAT",), ("NUMPAT", "x"), ("SHARDCHANNELS",), ("SHARDCHANNELS", "x*"),
        ("SHARDNUMSUB", "s", "a1"), ("NOSUCH",), (),
    ):  # fmt: skip
        both.do("PUBSUB", *command)


def test_client_types(both: Both) -> None:
    """CLIENT LIST and CLIENT KILL can select subscribers."""
    listener = both.another()
    numbers = listener.values("CLIENT", "ID")
    listener.do("SUBSCRIBE", "a", "b")
    listener.reply()
    listener.do("PSUBSCRIBE", "a")
    for client, number in zip((both.redis, both.meridian), numbers, strict=True):
        (line,) = client.value("CLIENT", "LIST", "TYPE", "PUBSUB").decode().splitlines()
        assert line.startswith(f"id={number} ")
        assert " flags=P " in line
        assert " sub=2 psub=1 ssub=0 " in line
        assert f"id={number} " not in client.value("CLIENT", "LIST", "TYPE", "normal").decode()
        information = client.value("INFO", "stats").decode()
        assert "pubsub_channels:2\r\npubsub_patterns:1\r\n" in information
    both.do("CLIENT", "KILL", "TYPE", "pubsub")


@pytest.mark.parametrize("kind", ["", "s"])
def test_a_killed_subscriber_is_not_counted(both: Both, kind: str) -> None:
    both.another().do(f"{kind}subscribe", "a")
    both.pipeline(
        ["MULTI"],
        ["CLIENT", "KILL", "TYPE", "pubsub"],
        [f"{kind}publish", "a", "text"],
        ["PUBSUB", "SHARDNUMSUB" if kind else "NUMSUB", "a"],
        ["EXEC"],
    )


def test_slow_subscribers_are_closed(both: Both) -> None:
    """`client-output-buffer-limit pubsub` applies. Other subscribers get all messages."""
    both.do("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0")
    slow, listener = both.another(), both.another()
    slow.do("SUBSCRIBE", "a")
    listener.do("SUBSCRIBE", "a")
    text = "x" * 500_000
    for _ in range(20):
        both.send("PUBLISH", "a", text)
        listener.reply()
    both.eventually(1, "PUBLISH", "a", "x")
    both.do("CONFIG", "SET", "client-output-buffer-limit", "pubsub 32mb 8mb 60")
