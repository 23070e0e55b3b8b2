"""Points on the earth, as (longitude, latitude)."""

import math
import re
from typing import Final

from meridian_resp.protocol.numbers import parse_double

LATITUDE_MAX: Final = 85.05112878
_EARTH_RADIUS_M: Final = 6372797.560856
_POINT: Final = re.compile(rb"\s*+([^\s,]{1,64})[\s,]+([^\s,]{1,64})\s*")


def point(text: bytes) -> tuple[float, float]:
    """Parses "longitude,latitude". Raises ValueError."""
    found = _POINT.fullmatch(text)
    longitude, latitude = map(parse_double, found.groups()) if found else (None, None)
    if (
        longitude is None
        or latitude is None
        or abs(longitude) > 180
        or abs(latitude) > LATITUDE_MAX
    ):
        raise ValueError
    return longitude, latitude


def distance_m(first: tuple[float, float], second: tuple[float, float]) -> float:
    """The haversine formula."""
    x1, y1, x2, y2 = map(math.radians, (*first, *second))
    share = (
        math.sin((y2 - y1) / 2) ** 2 + math.cos(y1) * math.cos(y2) * math.sin((x2 - x1) / 2) ** 2
    )
    return 2 * _EARTH_RADIUS_M * math.asin(min(math.sqrt(share), 1))
