"""Turns: sessions that write much wait while flushes are behind, and only they do."""

import pytest

from meridian_resp.session.context import Context
from meridian_resp.session.outcomes import Outcome
from tests.harness.simulated_server import SimulatedServer, line, request


def test_heavy_writers_are_paused_while_flushes_lag(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = SimulatedServer(turn_commands_max=10).open()
    heavy, light = server.connect(), server.connect()
    pause = [0.003]
    monkeypatch.setattr(server.node.engine, "delay_s", lambda: pause[0])
    heavy.send(line("INCR n") * 40)
    for _ in range(5):
        server.tick()
    assert server.ask(light, "GET n") == b"$2\r\n20\r\n"
    server.pass_s(0.01)
    server.tick()
    server.tick()
    assert server.ask(light, "GET n") == b"$2\r\n30\r\n"
    pause[0] = 0.0
    server.step()
    assert server.ask(light, "GET n") == b"$2\r\n40\r\n"
    assert heavy.take().count(b":") == 40


@pytest.mark.parametrize("prefix", ["", "CONSISTENCY ONE "])
@pytest.mark.parametrize("command", ["EVAL return(1) 0", "LINSERT list BEFORE a b"])
def test_others_are_served_between_the_slow_commands_of_a_pipeline(
    command: str, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = SimulatedServer().open()
    slow, other = server.connect(), server.connect()
    runnable = server.node.runnables.by_full_name[command.split(maxsplit=1)[0].lower()]
    handler = runnable.handler

    def take_long(context: Context, arguments: list[bytes]) -> Outcome:
        server.pass_s(0.05)
        return handler(context, arguments)

    monkeypatch.setattr(runnable, "handler", take_long)
    slow.send(line(prefix + command) * 20)
    for _ in range(10):
        other.send(line("PING"))
        server.tick()
        server.tick()
        assert other.take() == b"+PONG\r\n"
        assert slow.take().count(b":") == 2


def test_one_parked_session_goes_on_per_pause() -> None:
    server = SimulatedServer().open()
    turns = server.node.turns
    sessions = [server.session(server.connect()) for _ in range(5)]
    for session in sessions:
        session.backlog = [[b"PING"]]
    turns.pressure_s = 0.1
    for session in sessions * 2:
        turns.park(session)
    sessions[1].is_gone = True
    assert list(turns.parked) == sessions
    turns.release_parked(10.0)
    assert list(turns.run_queue) == sessions[:1]
    assert turns.parked_for_s(10.04) == pytest.approx(0.06)
    turns.release_parked(10.05)
    assert list(turns.run_queue) == sessions[:1]
    turns.release_parked(10.1)
    assert list(turns.run_queue) == [sessions[0], sessions[2]]
    turns.pressure_s = 0.0
    turns.release_parked(10.11)
    assert list(turns.run_queue) == [sessions[0], *sessions[2:]]
    assert not turns.parked and not any(session.is_parked for session in sessions)


def test_work_can_be_asked_for_without_a_socket_being_ready() -> None:
    server = SimulatedServer().open()
    done: list[int] = []
    server.node.turns.run_soon(lambda: done.append(server.reactor.ticks))
    before = server.reactor.ticks
    server.step()
    server.step()
    assert done == [before + 1]


def test_a_wait_that_ends_while_its_session_is_parked(monkeypatch: pytest.MonkeyPatch) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "RPUSH list" + " a" * 5000)
    monkeypatch.setattr(server.node.engine, "delay_s", lambda: 10.0)
    expected = server.ask(client, "LRANGE list 0 -1")  # starts the pause
    assert server.ask(client, "LRANGE list 0 -1") == b""
    monkeypatch.undo()
    server.tick()
    server.step()
    assert client.take() == expected != b""


def test_flushed_values_are_freed_without_further_commands() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    for start in range(0, 2000, 100):
        server.ask(client, *[f"SET k{one} {'v' * 1000}" for one in range(start, start + 100)])
    server.ask(client, "FLUSHALL")
    assert b"lazyfree_pending_objects:0\r\n" in server.ask(client, "INFO memory")


@pytest.mark.parametrize("writes", [["EXPIRE long 99"], ["MULTI", "EXPIRE long 99", "EXEC"]])
@pytest.mark.parametrize(
    "commands", [["INCR a", "INCR b"], ["MULTI", "INCR a", "EXEC"], ["EVAL return(1) 0"]]
)
def test_light_clients_are_not_parked_because_others_have_filled_the_tick(
    writes: list[str], commands: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = SimulatedServer().open()
    heavy, light = server.connect(), [server.connect() for _ in range(10)]
    assert server.ask(light[-1], request("SET", "long", b"x" * (1 << 20))) == b"+OK\r\n"
    monkeypatch.setattr(server.node.engine, "delay_s", lambda: 0.05)
    heavy.send(b"".join(map(line, writes)))  # it is read first
    for client in light:
        client.send(b"".join(map(line, commands)))
    for _ in range(2):
        server.tick()
        server.pass_s(0.06)
    integers = len(set(commands) - {"MULTI", "EXEC"})
    assert [client.take().count(b":") for client in light] == [integers] * len(light)


def test_single_short_commands_that_write_much_are_paused(monkeypatch: pytest.MonkeyPatch) -> None:
    server = SimulatedServer().open()
    clients = [server.connect() for _ in range(10)]
    for number, client in enumerate(clients):
        server.ask(client, request("SET", f"k{number}", b"x" * 100_000))
    monkeypatch.setattr(server.node.engine, "delay_s", lambda: 0.05)
    waiting, counts = clients, []
    for _ in range(8):
        for client in waiting:
            client.send(line(f"EXPIRE k{clients.index(client)} 99"))
        server.tick()
        server.pass_s(0.06)
        waiting = [client for client in clients if client.take()]
        counts.append(len(waiting))
    assert counts[0] == len(clients) and counts[2:] == [1] * 6
