"""Permissions on the paths of dispatch that Redis does not have, or does not check."""

from itertools import product
from pathlib import Path
from typing import Any

import pytest

from compat_tests.raw_client import parse
from meridian_resp.commands.access_checks import find_denial
from meridian_resp.commands.server import access
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import SimulatedServer, request

OK = b"+OK\r\n"


def log_in(server: SimulatedServer, rules: str) -> MemoryClient:
    client = server.connect()
    assert server.ask(client, f"ACL SETUSER alice on >a {rules}", "AUTH alice a") == OK * 2
    return client


def test_only_commands_that_need_a_check_leave_the_plain_path() -> None:
    server = SimulatedServer().open()
    for rules, missing in (
        ("reset on >a +@all ~* &*", set()),
        ("resetchannels", {b"publish", b"spublish"}),
        ("&* -get", {b"get"}),
    ):
        session = server.session(log_in(server, rules))
        assert session.is_plain
        assert {
            name.lower() for name in server.node.runnables.plain - session.plain.keys()
        } == missing


@pytest.mark.parametrize("rules", ["+@read +set %R~a %W~b (+@hash ~c)", "+@all -get ~? &b"])
def test_the_plain_path_allows_no_more_than_the_full_check(rules: str) -> None:
    server = SimulatedServer().open()
    session, runnables = server.session(log_in(server, rules)), server.node.runnables
    assert session.permissions is not None
    quick = 0
    for name, runnable in runnables.plain.items():
        for first, rest in product((b"a", b"b", b"c", b"1"), (b"other", b"GET", b"SET")):
            call = [name, first, *[rest] * 6]
            if name in session.plain or runnables.allowed.find(session, call):
                assert find_denial(session.permissions, runnable.spec, call) is None, call
                quick += name not in session.plain
    assert quick


def test_new_and_reset_connections_have_the_permissions_of_the_default_user() -> None:
    server = SimulatedServer().open()
    client = log_in(server, "+@all ~* &*")
    assert server.ask(client, "ACL SETUSER default -get", "GET a") == OK + b"$-1\r\n"
    assert server.ask(server.connect(), "GET a").startswith(b"-NOPERM")
    assert server.ask(client, "RESET", "GET a").startswith(b"+RESET\r\n-NOPERM")


def test_a_consistency_level_needs_its_own_permission_and_gives_no_other() -> None:
    server = SimulatedServer().open()
    client, admin = log_in(server, "+set +multi +exec ~a"), server.connect()
    assert b"'consistency' command" in server.ask(client, "CONSISTENCY ONE SET a 1")
    server.ask(admin, "ACL SETUSER alice +consistency|one")
    for command, reply in (
        ("CONSISTENCY ONE SET a 1", OK),
        ("CONSISTENCY ALL SET a 1", b"'consistency' command"),
        ("CONSISTENCY ONE SET b 1", b" key"),
        ("CONSISTENCY ONE GET a", b"'get' command"),
    ):
        assert reply in server.ask(client, command)
        assert reply in server.ask(admin, f"ACL DRYRUN alice {command}")
    server.ask(client, "MULTI", "CONSISTENCY ONE SET a 2")
    server.ask(admin, "ACL SETUSER alice resetkeys")
    assert server.ask(client, "EXEC").startswith(b"*1\r\n-NOPERM")


def test_subcommands_of_meridian_are_dangerous() -> None:
    server = SimulatedServer().open()
    client = log_in(server, "+@all -@dangerous +meridian|nodes")
    assert b"'meridian|form' command" in server.ask(client, "MERIDIAN FORM")
    assert b"NOPERM" not in server.ask(client, "MERIDIAN NODES")
    commands = server.node.context.commands.originals["meridian"].subcommands
    assert [one.name for one in commands if "@dangerous" not in one.categories] == ["help"]


def test_rules_use_the_original_names_and_passwords_stay_hidden() -> None:
    renames = {b"get": b"set2", b"acl": b"users", b"auth": b"login", b"flushall": b""}
    server = SimulatedServer(slowlog_log_slower_than_us=0)
    for old, new in renames.items():
        server.table.rename(old, new)
    server.open()
    client, admin = server.connect(), server.connect()
    assert b"Unknown command" in server.ask(admin, "USERS SETUSER alice -set2")
    assert server.ask(admin, "USERS SETUSER alice on >hidden ~* +@all -get -flushall") == OK
    assert b"'get' command" in server.ask(client, "LOGIN alice hidden", "SET2 a")
    log = server.ask(admin, "SLOWLOG GET")
    assert b"LOGIN" in log and b"SETUSER" in log and b"hidden" not in log


@pytest.mark.parametrize("change", ["SETUSER alice -blmove", "SETUSER alice resetkeys ~a"])
def test_a_blocked_command_ends_when_it_is_no_longer_allowed(change: str) -> None:
    server = SimulatedServer().open()
    client, admin = log_in(server, "+@all ~* &*"), server.connect()
    assert server.ask(client, "BLMOVE a b LEFT LEFT 0") == b""
    server.ask(admin, "ACL SETUSER alice -get")
    assert server.ask(client) == b""
    server.ask(admin, "MULTI", "RPUSH a 1", f"ACL {change}", "EXEC")
    assert server.ask(client).startswith(b"-NOPERM")
    assert server.ask(admin, "LLEN a") == b":1\r\n"


def test_a_deleted_user_can_neither_pop_nor_finish_a_transaction() -> None:
    server = SimulatedServer().open()
    blocked, client, admin = log_in(server, "+@all ~* &*"), log_in(server, ""), server.connect()
    server.ask(blocked, "BLPOP a 0")
    server.ask(client, "MULTI", "RPUSH a 1", "ACL DELUSER alice", "RPUSH a 2", "EXEC")
    assert server.ask(admin, "LRANGE a 0 -1") == b"*1\r\n$1\r\n1\r\n"
    assert blocked.is_closed and client.is_closed


def test_users_and_entries_of_the_log_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "USERS_MAX", 2)
    server = SimulatedServer().open()
    client, admin = log_in(server, "+get"), server.connect()
    assert b"at most 2 users" in server.ask(admin, "ACL SETUSER bob")
    server.ask(client, "GET " + "k" * 5000)
    server.pass_s(61)
    server.ask(client, "GET " + "k" * 5000)
    assert [len(entry.subject) for entry in server.node.access_log.entries] == [1024, 1024]


def test_acl_load_does_not_cancel_requirepass(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    server = SimulatedServer(aclfile=str(path), requirepass=b"a").open()
    path.write_text("user default on nopass ~* +@all\n")
    admin = server.connect()
    assert b"Clear requirepass" in server.ask(admin, "AUTH a", "ACL LOAD")
    assert server.ask(server.connect(), "GET a").startswith(b"-NOAUTH")
    assert server.ask(admin, request("CONFIG", "SET", "requirepass", ""), "ACL LOAD") == OK * 2


def test_scripts_can_ask_about_calls_that_lack_arguments() -> None:
    server = SimulatedServer().open()
    client = log_in(server, "+@all ~a")
    for name, count in product(server.table.by_name, range(4)):
        call = request("EVAL", "return redis.acl_check_cmd(unpack(ARGV))", 0, name, *"1" * count)
        assert b"internal error" not in server.ask(client, call), name


@pytest.mark.parametrize(
    ("rest", "is_allowed"),
    [
        ("a 0 1 AUTH2 KEYS b", True),
        ("b 0 1 COPY", False),
        ("b 0 1 AUTH KEYS", False),
        (" 0 1 AUTH2 KEYS b KEYS a", True),
        (" 0 1 KEYS b KEYS a", False),
    ],
)
def test_migrate_needs_the_keys_that_it_sends(rest: str, is_allowed: bool) -> None:
    """Where `rest` begins with a blank, the key argument is empty."""
    server = SimulatedServer().open()
    reply = server.ask(log_in(server, "+migrate ~a ~KEYS %R~b"), f"MIGRATE host 1 {rest}")
    assert reply.startswith(b"+NOKEY" if is_allowed else b"-NOPERM")


def test_entries_of_the_log_have_an_id_and_two_times() -> None:
    """Jedis cannot read an entry without these fields of Redis 7.2."""
    server = SimulatedServer().open()
    admin, client = server.connect(), log_in(server, "+get")
    first_ms = server.io.wall_ms()
    server.ask(client, "GET a")
    server.pass_s(2)
    server.ask(client, "GET a", "AUTH alice wrong")
    last_ms = server.io.wall_ms()

    def newest() -> list[list[object]]:
        entries: Any = parse(server.ask(admin, "ACL LOG"))
        return [entry[14:] for entry in entries]

    def fields(number: int, created_ms: int) -> list[object]:
        times = [b"timestamp-created", created_ms, b"timestamp-last-updated", last_ms]
        return [b"entry-id", number, *times]

    assert newest() == [fields(1, last_ms), fields(0, first_ms)]
    server.ask(admin, "ACL LOG RESET")
    server.ask(client, "GET a")
    assert newest() == [fields(2, last_ms)]


@pytest.mark.parametrize("keys", ["~*", "~a ~b"])
def test_a_rule_for_a_first_argument_holds_on_the_plain_path(keys: str) -> None:
    server = SimulatedServer().open()
    client = log_in(server, f"+get|a {keys}")
    assert server.ask(client, "GET a", "GET b").startswith(b"$-1\r\n-NOPERM")


def test_writing_all_keys_does_not_allow_patterns_in_sort() -> None:
    server = SimulatedServer().open()
    assert b"denied" in server.ask(log_in(server, "+sort_ro %W~* %R~a"), "SORT_RO a GET *")


def test_a_default_user_that_is_off_admits_no_new_client() -> None:
    server = SimulatedServer().open()
    assert server.ask(server.connect(), "ACL SETUSER default off") == OK
    assert server.ask(server.connect(), "GET a").startswith(b"-NOAUTH")


def test_a_subscriber_gets_no_message_after_losing_its_channel() -> None:
    server = SimulatedServer().open()
    client, admin = log_in(server, "+@all &a"), server.connect()
    server.ask(client, "SUBSCRIBE a")
    assert server.ask(admin, "ACL SETUSER alice resetchannels", "PUBLISH a 1") == OK + b":0\r\n"
    assert server.ask(client) == b""


def test_a_subscribed_pattern_must_remain_allowed_literally() -> None:
    """The rule `&?` matches the text `*`, but not all channels that this pattern matches."""
    server = SimulatedServer().open()
    client = log_in(server, "+@all &*")
    server.ask(client, "PSUBSCRIBE *")
    server.ask(server.connect(), "ACL SETUSER alice resetchannels &?")
    assert client.is_closed


def test_acl_save_writes_no_file_that_would_stop_the_start(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    server = SimulatedServer(aclfile=str(path), requirepass=b"a").open()
    reply = server.ask(server.connect(), "AUTH a", "ACL SETUSER default nopass", "ACL SAVE")
    assert b"Clear requirepass" in reply
    assert not path.exists()
