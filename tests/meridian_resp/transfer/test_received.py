"""The stream of a primary, as a replica divides it."""

from itertools import accumulate

import pytest

from meridian_resp.protocol.replies import bulks
from meridian_resp.transfer.psync import LinkError
from meridian_resp.transfer.received import CommandReader


@pytest.mark.parametrize("length", [1, 7, 5000, 1 << 20])
def test_offsets_do_not_depend_on_how_the_bytes_arrive(length: int) -> None:
    commands = [[b"SET", b"k", b"*\r\n" * size] for size in (0, 1, 7000, 3, 1400)]
    data, reader = b"".join(map(bulks, commands)), CommandReader(0)
    pieces = [data[at : at + length] for at in range(0, len(data), length)]
    units = [unit for piece in pieces for unit in reader.feed(piece)]
    assert [unit.commands for unit in units] == [[command] for command in commands]
    assert [unit.end for unit in units] == list(accumulate(map(len, map(bulks, commands))))


@pytest.mark.parametrize(
    "data",
    [
        b"PING\r\n",
        b"*0\r\n",
        b"*1\r\n+PING\r\n",
        b"|1\r\n+DEL\r\n+k\r\n",
        b"%1\r\n*0\r\n*0\r\n",
        b"*1\r\n$9999999999\r\n",
        b"*20000000\r\n*20000000\r\n",  # a parser for replies would allocate these lists
    ],
)
def test_only_an_array_of_strings_is_a_command(data: bytes) -> None:
    with pytest.raises(LinkError, match="other than a command at offset 114"):
        list(CommandReader(100).feed(bulks([b"PING"]) + data))
