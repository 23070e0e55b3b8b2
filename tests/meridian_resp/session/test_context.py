from tests.harness.simulated_server import SimulatedServer


def test_all_commands_of_a_tick_see_one_time() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.io.reading_s = 0.5
    reply = server.ask(client, "TIME", "TIME")
    assert reply[: len(reply) // 2] == reply[len(reply) // 2 :]


def test_commands_see_the_database_of_their_session() -> None:
    server = SimulatedServer().open()
    client, other = server.connect(), server.connect()
    reply = server.ask(client, "SET a 0", "SELECT 5", "SET a 5", "GET a")
    assert reply == b"+OK\r\n+OK\r\n+OK\r\n$1\r\n5\r\n"
    assert server.ask(other, "GET a") == b"$1\r\n0\r\n"
