import gc
import weakref
from contextlib import suppress

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Jobs, Steps


def test_a_failed_job_frees_its_caller_without_the_garbage_collector() -> None:
    def steps() -> Steps[None]:
        yield from ()
        raise CommandError("ERR failed")

    def command(members: set[bytes]) -> None:
        Jobs().result("name", (), steps())

    members = {b"member"}
    reference = weakref.ref(members)
    gc.disable()
    try:
        with suppress(CommandError):
            command(members)
        del members
        assert reference() is None
    finally:
        gc.enable()
