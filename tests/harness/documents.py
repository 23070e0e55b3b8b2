"""Worked examples out of the format documents."""

import re
from pathlib import Path

_FORMATS = Path(__file__).resolve().parents[2] / "docs" / "formats"


def hex_example(document: str, name: str = "") -> bytes:
    """Return the bytes of the only hex block with this name in a document of docs/formats."""
    text = (_FORMATS / document).read_text(encoding="utf-8")
    mark = f"hex {name}".rstrip()
    (block,) = re.findall(rf"^```{mark}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    return bytes.fromhex(block)
