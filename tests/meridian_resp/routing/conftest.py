from collections.abc import AsyncIterator

import pytest

from tests.harness.joined_servers import JoinedServers, joined


@pytest.fixture
async def servers() -> AsyncIterator[JoinedServers]:
    """Servers 1 to 3 have all data and lead a partition each; server 4 only forwards."""
    async with joined(4) as running:
        yield running
