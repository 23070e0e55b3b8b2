"""CLIENT NO-TOUCH: reads that do not delay the eviction of their keys.

A lookup moves a key to the `hot` generation of the cache (keyspace/database.py). It is moved back
after the read, so that the lookups of other clients need no check.
"""

from typing import TYPE_CHECKING

from meridian_resp.commands.key_extraction import keys_of
from meridian_resp.keyspace.database import SHARD_MASK
from meridian_resp.session.registry import Flag

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome
    from meridian_resp.session.runnable import Runnable


def run_without_touch(context: Context, runnable: Runnable, arguments: list[bytes]) -> Outcome:
    """Calls the handler of a command. Writes, scripts and TOUCH still count as a use."""
    spec, state = runnable.spec, context.keyspace.state
    if Flag.READONLY not in spec.flags or Flag.SCRIPT in spec.flags or spec.name == "touch":
        return runnable.handler(context, arguments)
    unused = []
    for key in keys_of(spec, arguments):
        database, shard = state.find_database(context.database.index, key), hash(key) & SHARD_MASK
        if database is not None and key not in database.hot[shard]:
            unused.append((database, shard, key))
    version = state.version
    outcome = runnable.handler(context, arguments)
    # Loading a collection can change it. A changed key must stay in `hot`, since storage lacks it.
    if state.version == version:
        for database, shard, key in unused:
            if key in database.hot[shard] and key not in database.changed:
                database.cold[shard][key] = database.hot[shard].pop(key)
    return outcome
