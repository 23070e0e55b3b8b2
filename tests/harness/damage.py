"""Damages table files."""

import os
from pathlib import Path
from random import Random

from storage.sstable.format import decode_footer

#: How many damages the tests try; 0 for a quick sample.
DAMAGES = int(os.environ.get("DAMAGES", "0"))


def damage_table(path: Path, rng: Random) -> None:
    """Remove or truncate a table, write zeros into it or flip a bit, in any of its sections."""
    content = path.read_bytes()
    footer = decode_footer(content, path.name)
    sections = (footer.filter, footer.index, footer.properties)
    ends = sorted({0, footer.filter.offset, len(content), *(part.end for part in sections)})
    part = rng.randrange(len(ends) - 1)
    offset = rng.randrange(ends[part], ends[part + 1])
    kind = rng.randrange(4)
    if kind == 0:
        path.unlink()
    elif kind == 1:
        os.truncate(path, offset)
    else:
        length = 1 if kind == 2 else rng.randrange(1, 5000)
        old = content[offset : offset + length]
        new = bytes((old[0] ^ 1 << rng.randrange(8),)) if kind == 2 else bytes(len(old))
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(new)
