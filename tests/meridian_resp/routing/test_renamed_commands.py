"""`rename-command` for the commands that a node sends in place of its client's."""

import pytest
from trio.abc import Clock

from meridian_resp.config.redis_values import CommandRename
from meridian_resp.server.command_table import renamed_table
from tests.harness import simulated_server
from tests.harness.joined_servers import KEYS, joined

A = KEYS[1]


def rename(monkeypatch: pytest.MonkeyPatch, old: bytes, new: bytes) -> None:
    table = renamed_table([CommandRename(old, new)])
    monkeypatch.setattr(simulated_server, "command_table", lambda: table)


@pytest.mark.parametrize("name", [b"secret", b""], ids=["renamed", "disabled"])
async def test_evalsha_is_forwarded_without_eval(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, name: bytes
) -> None:
    rename(monkeypatch, b"EVAL", name)
    async with joined() as servers:
        digest = await servers.ask(2, "SCRIPT LOAD return(redis.call('incr',KEYS[1]))")
        assert await servers.ask(2, f"EVALSHA {digest} 1 {A}") == 1
        assert await servers.ask(2, "MULTI", f"EVALSHA {digest} 1 {A}", "EXEC") == [2]


async def test_a_transaction_is_forwarded_if_exec_is_renamed(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    rename(monkeypatch, b"EXEC", b"commit")
    async with joined() as servers:
        assert await servers.ask(2, "MULTI", f"INCR {A}", "COMMIT") == [1]


@pytest.mark.parametrize(
    "outer", ["", "COMMAND GETKEYS", "ACL DRYRUN default", "ACL DRYRUN default COMMAND GETKEYS"]
)
@pytest.mark.parametrize("renamed", ["MIGRATE", "COMMAND"])
async def test_the_slow_log_hides_the_password_of_a_renamed_command(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, outer: str, renamed: str
) -> None:
    rename(monkeypatch, renamed.encode(), b"other")
    command = f"{outer} MIGRATE 127.0.0.1 1 {A} 0 1 AUTH sesame".replace(renamed, "other").strip()
    async with joined() as servers:
        await servers.ask(1, "CONFIG SET slowlog-log-slower-than 0")
        await servers.ask(1, command)
        (entry,) = await servers.ask(1, "SLOWLOG GET 1")
        assert entry[3][0] == command.split()[0] and entry[3][-1] == "(redacted)"


@pytest.mark.parametrize(
    "outer",
    [
        "ACL DRYRUN",
        "ACL DRYRUN two words",
        "ACL DRYRUN default ACL DRYRUN",
        "COMMAND GETKEYS COMMAND",
        "COMMAND GETKEYS COMMAND GETKEYS",
        "COMMAND GETKEYSANDFLAGS ACL DRYRUN",
    ],
)
@pytest.mark.parametrize(
    "inner",
    [
        "AUTH sesame",
        "HELLO 3 AUTH user sesame",
        "MIGRATE host 1 key 0 1 AUTH2 user sesame",
        "ACL SETUSER user >sesame",
        "CONFIG SET requirepass sesame",
    ],
)
async def test_a_password_is_hidden_wherever_the_inner_command_begins(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, outer: str, inner: str
) -> None:
    renamed = inner.split()[0]
    rename(monkeypatch, renamed.encode(), b"other")
    threshold = "CONFIG SET slowlog-log-slower-than 0"
    async with joined() as servers:
        await servers.ask(1, threshold.replace(renamed, "other"))
        monitor = servers.connect(1)
        await monitor.ask("MONITOR")
        await servers.ask(1, f"{outer} {inner}".replace(renamed, "other"))
        assert "sesame" not in str(await monitor.take())
        (entry,) = await servers.ask(1, "SLOWLOG GET 1")
        assert entry[3][-1] == "(redacted)"


@pytest.mark.parametrize("name", ["other", "AUTH"], ids=["new name", "old name"])
async def test_the_slow_log_hides_a_password_after_a_missing_level(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    rename(monkeypatch, b"AUTH", b"other")
    async with joined() as servers:
        await servers.ask(1, "CONFIG SET slowlog-log-slower-than 0")
        await servers.ask(1, f"CONSISTENCY {name} sesame")
        (entry,) = await servers.ask(1, "SLOWLOG GET 1")
        assert entry[3] == ["CONSISTENCY", name, "(redacted)"]
