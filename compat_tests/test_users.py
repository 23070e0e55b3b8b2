"""Users: the same rules give the same replies and the same permissions as in Redis."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest
import redis

from compat_tests.both import Both, Pair, shape_of
from compat_tests.command_names import COMMANDS, QUALIFIED, SUBCOMMANDS
from compat_tests.grammar import GROUPS, Generator
from compat_tests.known_differences import reason_for
from compat_tests.raw_client import ErrorReply, as_map, parse
from compat_tests.servers import meridian_server, redis_server

KEY_RULES = ("~a", "%R~b", "%W~b", "%W~c", "%R~*", "%rw~[bc]", "~{t}*", "~?", "~", "resetkeys")
CHANNEL_RULES = ("&a", "&b*", "&[ab]", "&?", "resetchannels", "allchannels")
OTHER_RULES = ("allkeys", "+@all", "allcommands", "-@all", "+select|1", "+GET|a", "+debug|JMAP")
USER_RULES = (
    "on", "OFF", "nopass", "resetpass", ">x", "<x", ">", "#" + "a" * 64, "!" + "a" * 64, "reset",
    "clearselectors", "skip-sanitize-payload", "",
)  # fmt: skip
WRONG_RULES = (
    "x", "+", "-", "+@", "+@x", "-x", "+x|y", "+get|", "+config|", "+config|x", "-get|a", "#a",
    "+config|get|a", "+get|a|b", "%X~a", "%RR~a", "~a b", "&a b", "<y", "!A", "(", "(on)", "(+x)",
    "+get)", "((+get))",
)  # fmt: skip
PUBLISHING = [
    [name, *channels]
    for name in ("publish", "spublish", "subscribe", "ssubscribe", "psubscribe", "unsubscribe")
    for channels in (["a", "b"], ["b*", "c"], ["bb", "a"], ["[ab]", "?"])
]


@pytest.fixture(autouse=True)
def _without_users(pair: Pair) -> Iterator[None]:
    with closing(Both(pair)) as both:
        both.do("ACL", "LOG", "RESET")  # tests of other files also fail to log in
    yield
    with closing(Both(pair)) as both:
        both.values("ACL", "DELUSER", "alice", "bob")


def alice(both: Both, rules: str) -> Both:
    """Returns new connections of a user with these rules."""
    both.do("ACL", "SETUSER", "alice", "reset", "on", ">secret", *rules.split())
    other = both.another()
    assert other.do("AUTH", "alice", "secret") == b"OK"
    return other


def assert_closed(both: Both) -> None:
    assert both.redis.read_to_end() == both.meridian.read_to_end() == b""


def logged(both: Both) -> list[tuple[Any, ...]]:
    """Returns the entries of ACL LOG without their times and clients."""
    one, other = (
        [list(as_map(entry).items())[:7] for entry in entries]  # the fields of Redis 7.0
        for entries in both.values("ACL", "LOG")
    )
    assert [shape_of(dict(entry)) for entry in one] == [shape_of(dict(entry)) for entry in other]
    assert [entry[:5] for entry in one] == [entry[:5] for entry in other]
    return [tuple(value for _, value in entry[:5]) for entry in one]


def random_rules(random: Random, categories: list[str]) -> list[str]:
    def permission() -> str:
        names = random.choice([categories, categories, COMMANDS, QUALIFIED, list(SUBCOMMANDS)])
        by_name = random.choice("++-") + random.choice(names)
        fixed = random.choice([KEY_RULES, KEY_RULES, CHANNEL_RULES, OTHER_RULES])
        return random.choice([by_name, random.choice(fixed)])

    rules = []
    for _ in range(random.randint(1, 6)):
        selector = f"({' '.join(permission() for _ in range(random.randint(0, 5)))})"
        choices = [[permission()], [selector], selector.split(), [random.choice(USER_RULES)]]
        rules += random.choices(choices, (12, 1, 1, 2))[0]
    return rules


def without_commands(user: Any) -> dict[bytes, Any]:
    reason_for("acl-rules")
    fields = as_map(user)
    selectors = [without_commands(one) for one in fields.get(b"selectors", ())]
    keys = fields[b"keys"].replace(b"%RW~*", b"~*")
    return {**fields, b"commands": None, b"keys": keys, b"selectors": selectors}


@pytest.mark.parametrize("seed", range(len(GROUPS)))
def test_random_rules_allow_the_same_commands(both2: Both, seed: int) -> None:
    """Redis also gets Meridian's description of the user, which must mean the same."""
    random = Random(seed)
    in_redis, in_meridian = both2.values("ACL", "CAT")
    assert in_meridian == [*in_redis, b"json", b"search"], reason_for("json")
    categories = [f"@{name.decode()}" for name in in_redis]
    names = [name for name in (*COMMANDS, *QUALIFIED) if name not in SUBCOMMANDS]
    arities = [entry[1] for entry in both2.redis.value("COMMAND", "INFO", *names)]
    calls: list[list[Any]] = [
        [*name.split("|"), *["1"] * (abs(arity) - 1 - name.count("|"))]
        for name, arity in zip(names, arities, strict=True)
    ]
    calls += [step.command for step in Generator(seed).sequence(GROUPS[seed], 200)] + PUBLISHING
    calls = [call for call in calls if _is_valid(both2, call)]
    both2.do("ACL", "SETUSER", "alice", *(["+@all"] if seed % 2 else []))
    for _ in range(4):
        for _ in range(3):
            both2.do("ACL", "SETUSER", "alice", *random_rules(random, categories))
        one, other = both2.values("ACL", "GETUSER", "alice")
        assert without_commands(one) == without_commands(other)
        expected = both2.pipeline(*[["ACL", "DRYRUN", "alice", *call] for call in calls])
        rules = both2.meridian.value("ACL", "LIST")[0].split(b" ")[2:]
        both2.do("ACL", "SETUSER", "bob", "reset", *rules)
        again = both2.redis.pipeline([["ACL", "DRYRUN", "bob", *call] for call in calls])
        assert [*map(parse, again)] == expected


def _is_valid(both: Both, call: list[Any]) -> bool:
    """Leaves out the calls whose keys are unclear; see the known difference `acl-checks`."""
    for keys in both.values("COMMAND", "GETKEYS", *call):
        if isinstance(keys, ErrorReply) and "Invalid arguments" in keys.text:
            return False
    name = call[0].upper()
    return name != b"BITFIELD" or not isinstance(both.redis.value(*call), ErrorReply)


@pytest.mark.parametrize("group", GROUPS)
def test_no_command_changes_a_key_without_permission(both2: Both, group: str) -> None:
    owner, steps = both2.meridian, Generator(group).sequence(group, 600)
    commands: list[list[Any]] = [
        step.command
        for step in steps
        if step.command[0].upper() not in (b"MULTI", b"SELECT", b"HELLO", b"RESET")
    ]
    restricted = alice(both2, "+@all -flushdb -flushall -swapdb ~a %R~*")
    owner.pipeline(commands[:100])
    others = ("DEBUG", "DIGEST-VALUE", "b", "c", "{t}d", "", "\0")
    before = owner.value(*others)
    replies = restricted.meridian.pipeline(commands[100:])
    assert owner.value(*others) == before
    assert any(b"one of the keys" in reply for reply in replies)


def test_wrong_rules_change_nothing(both: Both) -> None:
    both.do("ACL", "SETUSER", "alice", "on", "+get", "~a", "(+set %W~b &c)")
    before = both.do("ACL", "GETUSER", "alice")
    for rules in (*[[rule] for rule in WRONG_RULES], ["~*", "~a"], ["&*", "&a"], ["(+get", "~a"]):
        both.error("ERR", "ACL", "SETUSER", "alice", "off", *rules)
        both.error("ERR", "ACL", "SETUSER", "bob", *rules)
    assert both.do("ACL", "GETUSER", "alice") == before
    assert both.do("ACL", "USERS") == [b"alice", b"default"]


def test_wrong_calls(both: Both) -> None:
    for call in (
        "DELUSER alice default", "DRYRUN unknown get a", "DRYRUN default x", "DRYRUN default get",
        "DRYRUN default config x", "DRYRUN default config", "GENPASS 0", "GENPASS 4097",
        "GENPASS x", "GENPASS 1 2", "LOG x", "LOG 1 2", "LOAD", "SAVE",
    ):  # fmt: skip
        both.error("ERR", "ACL", *call.split())
    both.error("spaces", "ACL", "SETUSER", "a b")
    both.error("No such user", "CLIENT", "KILL", "USER", "alice")
    for bits in ([], [1], [5], [4096]):
        one, other = both.values("ACL", "GENPASS", *bits)
        assert len(one) == len(other)
    assert both.meridian.do("ACL", "GENPASS") != both.meridian.do("ACL", "GENPASS")


def test_rules_may_name_the_commands_that_only_redis_has(both2: Both) -> None:
    for name in both2.redis.value("COMMAND", "LIST"):
        assert both2.do("ACL", "SETUSER", "alice", "+@all", b"-" + name) == b"OK"


def test_logging_in_and_out(both: Both) -> None:
    client = alice(both, "+get +acl|whoami ~a")
    both.do("ACL", "SETUSER", "bob", ">other")
    client.error("WRONGPASS", "AUTH", "alice", "other")
    client.error("WRONGPASS", "AUTH", "bob", "other")
    client.error("WRONGPASS", "HELLO", "3", "AUTH", "unknown", "x")
    replies = client.pipeline(
        ["ACL", "WHOAMI"], ["GET", "a"], ["SET", "a", "1"], ["RESET"], ["SET", "a", "1"],
        ["AUTH", "alice", "secret"], ["SET", "a", "2"], ["GET", "b"], ["GET", "a"],
    )  # fmt: skip
    assert replies[-1] == b"1"
    client.send_bytes(b"set a 3\r\n")
    assert "NOPERM" in client.reply().text
    assert [entry[:2] for entry in logged(both)[:3]] == [
        (3, b"command"),
        (1, b"key"),
        (1, b"auth"),
    ]


def test_a_change_holds_for_the_next_command(both2: Both) -> None:
    client = alice(both2, "+@all ~* &*")
    replies = client.pipeline(
        ["SET", "a", "1"], ["ACL", "SETUSER", "alice", "-set"], ["SET", "a", "2"], ["GET", "a"],
        ["ACL", "SETUSER", "alice", "resetkeys", "resetchannels"], ["GET", "a"],
        ["PUBLISH", "a", "b"],
    )  # fmt: skip
    assert [isinstance(reply, ErrorReply) for reply in replies] == [0, 0, 1, 0, 0, 1, 1]


def test_transactions_are_checked_when_queued_and_when_run(both: Both) -> None:
    client = alice(both, "+@all ~a ~b &a")
    assert "EXECABORT" in client.pipeline(["MULTI"], ["GET", "c"], ["EXEC"])[-1].text
    client.pipeline(["MULTI"], ["INCR", "a"], ["INCR", "b"], ["GET", "a"], ["PUBLISH", "a", "x"])
    both.do("ACL", "SETUSER", "alice", "resetkeys", "~a", "-get", "resetchannels")
    assert [isinstance(reply, ErrorReply) for reply in client.do("EXEC")] == [0, 1, 1, 1]
    client.pipeline(["MULTI"], ["INCR", "a"])
    both.do("ACL", "SETUSER", "alice", "-exec")
    client.error("EXECABORT", "EXEC")
    assert {entry[2] for entry in logged(both)} == {b"multi"}


def test_scripts_and_functions_have_the_permissions_of_their_caller(both: Both) -> None:
    library = "#!lua name=users\nredis.register_function('run', function(_, a) %s end)"
    both.do("FUNCTION", "LOAD", "REPLACE", library % "return redis.pcall(unpack(a))")
    client = alice(both, "+@all -del ~a %R~b &a")
    for call in ("set a 1", "set b 1", "get b", "get c", "del a", "publish b x", "sort a get *"):
        for body in ("call", "pcall", "acl_check_cmd"):
            client.do("EVAL", f"return redis.{body}(unpack(ARGV))", 0, *call.split())
        client.do("FCALL", "run", 0, *call.split())
    client.error("NOPERM", "EVAL", "return 1", 1, "b")
    assert client.do("EVAL_RO", "return 1", 1, "b") == 1
    assert both.do("EVAL", "return redis.call('del', 'a', 'b')", 0) == 1
    assert (3, b"command", b"lua", b"del", b"alice") in logged(both)
    both.do("FUNCTION", "DELETE", "users")


@pytest.mark.parametrize("rules", ["~list", "%R~*", "~list (+get ~*)", "(+sort +sort_ro %R~*)"])
def test_patterns_of_sort_need_all_keys(both2: Both, rules: str) -> None:
    both2.pipeline(["RPUSH", "list", "1"], ["SET", "secret1", "7"])
    client = alice(both2, f"+@all {rules}")
    for options in ("", "BY nosort", "BY secret*", "GET secret*", "GET #", "STORE x STORE list"):
        client.do("SORT_RO", "list", *options.split())
        client.do("SORT", "list", *options.split())


def test_every_destination_of_georadius_is_checked(both2: Both) -> None:
    reason_for("acl-checks")
    client = alice(both2, "+@all ~a").meridian
    client.do("GEOADD", "a", 1, 1, "m")
    for start in ("GEORADIUS a 1 1 5 km", "GEORADIUSBYMEMBER a m 5 km"):
        for end in ("STORE a STORE b", "STOREDIST a COUNT 1 STOREDIST b"):
            assert client.do(*start.split(), *end.split()).startswith(b"-NOPERM")


def test_removing_the_password_logs_no_client_in(both2: Both) -> None:
    reason_for("password-removed")
    both2.do("CONFIG", "SET", "requirepass", "secret")
    with closing(Both(both2.pair)) as client:
        try:
            client.error("NOAUTH", "PING")
        finally:
            both2.do("CONFIG", "SET", "requirepass", "")
        assert client.redis.do("PING") == b"+PONG\r\n"
        assert client.meridian.do("PING").startswith(b"-NOAUTH")
        client.do("RESET")
        client.do("PING")


@pytest.mark.parametrize("command", ["SUBSCRIBE", "SSUBSCRIBE", "PSUBSCRIBE"])
def test_a_subscriber_who_loses_a_channel_is_disconnected(both: Both, command: str) -> None:
    loser, keeper = alice(both, "+@all &a &b"), both.another()
    keeper.do("AUTH", "alice", "secret")
    loser.do(command, "a")
    keeper.do(command, "b")
    both.do("ACL", "SETUSER", "alice", "resetchannels", "(&b)")
    assert_closed(loser)
    keeper.do("PING")


def test_clients_of_a_user_can_be_disconnected(both2: Both) -> None:
    client = alice(both2, "+@all ~*")
    assert b" user=alice " in client.meridian.value("CLIENT", "INFO")
    assert both2.do("CLIENT", "KILL", "USER", "alice") == 1
    assert_closed(client)
    client, other = alice(both2, "+@all ~*"), alice(both2, "+@all ~*")
    client.send_bytes(b"ACL DELUSER alice alice bob\r\nSET a 1\r\n")
    assert client.reply() == 1
    assert_closed(client)
    assert_closed(other)
    assert both2.do("GET", "a") is None


def test_the_log_is_limited(both2: Both) -> None:
    client = alice(both2, "+get")
    both2.do("CONFIG", "SET", "acllog-max-len", 3)
    client.pipeline(*[["GET", key] for key in "abcdec"])
    both2.do("CONFIG", "SET", "acllog-max-len", 128)
    assert [(entry[0], entry[3]) for entry in logged(both2)] == [(2, b"c"), (1, b"e"), (1, b"d")]
    both2.do("ACL", "LOG", -1)


def test_redis_py_manages_users(pair: Pair) -> None:
    host, port = pair.meridian.address.host, pair.meridian.address.port
    with redis.Redis(host, port) as admin:
        admin.acl_setuser("bob", True, passwords=["+x"], categories=["+@read"], keys=["a*"])
        with redis.Redis(host, port, username="bob", password="x") as client:
            assert client.get("absent") is None
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.get("b")
        user: Any = admin.acl_getuser("bob")
        entries: Any = admin.acl_log()
    assert user["categories"] == ["-@all", "+@read"]
    assert entries[0]["client-info"]["user"] == "bob"


def test_acl_files(pair: Pair, tmp_path: Path) -> None:
    """Each server reads the file that the other one has saved."""
    path = tmp_path / "users.acl"
    path.write_text("user alice on >secret +get ~a (+set %W~b)\r\n\n")
    for name in ("redis", "meridian"):
        (tmp_path / name).mkdir()
    options = ("--aclfile", str(path), "--acl-pubsub-default", "allchannels")
    servers = [
        redis_server(tmp_path / "redis", *options),
        meridian_server(tmp_path / "meridian", *options),
    ]
    try:
        for server in servers:
            server.start()
        both = Both(Pair(*servers))
        for saver in (both.redis, both.meridian):
            client, before = both.another(), both.do("ACL", "LIST")
            client.do("AUTH", "alice", "secret")
            assert saver.value("ACL", "SAVE") == b"OK"
            both.do("ACL", "SETUSER", "bob")
            assert both.do("ACL", "LOAD") == b"OK"
            assert both.do("ACL", "LIST") == before
            assert_closed(client)
        path.write_text("user a +x y z -@y\nuser a\nusr b\nuser\n# comment\nuser c on\n")
        both.error("no change", "ACL", "LOAD")
        path.unlink()
        both.error("No such file", "ACL", "LOAD")
        assert both.do("ACL", "LIST") == before
        both.close()
    finally:
        for server in servers:
            server.kill()
