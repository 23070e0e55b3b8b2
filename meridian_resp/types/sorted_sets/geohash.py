"""Encodes positions as scores, computes distances, and finds the cells of a search.

A position is encoded by dividing the map 26 times in both directions. The bits of longitude and
latitude are interleaved, which gives an integer of 52 bits. Positions that are near to each other
have near integers, except at the borders of cells. So a search looks into a cell and its
neighbours.

Constants and order of operations are those of Redis 7.0 (geohash.c and geohash_helper.c), so
that results are equal to the last digit.
"""

import math
from typing import Final, NamedTuple, Protocol

STEPS_MAX: Final = 26
#: The limits of the map (EPSG:3857).
LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
EARTH_RADIUS_M: Final = 6372797.560856
_MERCATOR_MAX: Final = 20037726.37
_RADIAN: Final = math.pi / 180.0
_CELLS: Final = 1 << STEPS_MAX
_WIDTH: Final = 2 * LONGITUDE_MAX
_HEIGHT: Final = 2 * LATITUDE_MAX
_EVEN: Final = 0x5555555555555555
#: Steps that de-interleave the bits of two 64-bit numbers at once.
_GATHERING: Final = tuple(
    (shift, mask | mask << 64)
    for shift, mask in (
        (1, 0x3333333333333333),
        (2, 0x0F0F0F0F0F0F0F0F),
        (4, 0x00FF00FF00FF00FF),
        (8, 0x0000FFFF0000FFFF),
        (16, 0x00000000FFFFFFFF),
    )
)
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"


class Point(NamedTuple):
    """A position in degrees."""

    longitude: float
    latitude: float


class Area(NamedTuple):
    """A part of the map between two longitudes and two latitudes."""

    west: float
    south: float
    east: float
    north: float


class Cell(NamedTuple):
    """A cell of the map: its column and row after this many divisions."""

    column: int
    row: int
    steps: int

    @property
    def scores(self) -> tuple[float, float]:
        """The range of scores in the cell, with an exclusive end."""
        bits = _interleave(self.row, self.column)
        shift = 2 * (STEPS_MAX - self.steps)
        return float(bits << shift), float((bits + 1) << shift)

    @property
    def area(self) -> Area:
        """Where the cell is."""
        cells = 1 << self.steps
        return Area(
            -LONGITUDE_MAX + (self.column / cells) * _WIDTH,
            -LATITUDE_MAX + (self.row / cells) * _HEIGHT,
            -LONGITUDE_MAX + ((self.column + 1) / cells) * _WIDTH,
            -LATITUDE_MAX + ((self.row + 1) / cells) * _HEIGHT,
        )

    def neighbour(self, east: int, north: int) -> Cell:
        """The cell at an offset of at most one column and row. The grid wraps around."""
        cells = 1 << self.steps
        column = (self.column + east) % cells if east else self.column
        row = (self.row + north) % cells if north else self.row
        return Cell(column, row, self.steps)


def _cell_at(point: Point, steps: int, latitude_max: float = LATITUDE_MAX) -> Cell:
    row = (point.latitude + latitude_max) / (2 * latitude_max)
    column = (point.longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX)
    return Cell(int(column * (1 << steps)), int(row * (1 << steps)), steps)


def _interleave(even: int, odd: int) -> int:
    """Interleaves the bits of two numbers."""
    return _spread(even) | _spread(odd) << 1


def _spread(bits: int) -> int:
    """Inserts a zero bit before each of the 32 bits of a number."""
    bits = (bits | bits << 16) & 0x0000FFFF0000FFFF
    bits = (bits | bits << 8) & 0x00FF00FF00FF00FF
    bits = (bits | bits << 4) & 0x0F0F0F0F0F0F0F0F
    bits = (bits | bits << 2) & 0x3333333333333333
    return (bits | bits << 1) & 0x5555555555555555


def _divide(bits: int) -> tuple[int, int]:
    """The inverse of `_interleave`. Both numbers are gathered at once, 64 bits apart."""
    both = (bits & _EVEN) | (bits >> 1 & _EVEN) << 64
    for shift, mask in _GATHERING:
        both = (both | both >> shift) & mask
    return both & 0xFFFFFFFF, both >> 64


def encode(point: Point) -> int:
    """The score of a position on the map."""
    cell = _cell_at(point, STEPS_MAX)
    return _interleave(cell.row, cell.column)


def decode(score: float) -> Point:
    """Returns the center of a score's cell. Any number is a valid score."""
    if not 0 <= score < 2.0 ** (2 * STEPS_MAX):
        return _decode_unusual(score)
    row, column = _divide(int(score))
    west, east = column / _CELLS * _WIDTH, (column + 1) / _CELLS * _WIDTH
    south, north = row / _CELLS * _HEIGHT, (row + 1) / _CELLS * _HEIGHT
    return Point(
        ((-LONGITUDE_MAX + west) + (-LONGITUDE_MAX + east)) / 2,
        ((-LATITUDE_MAX + south) + (-LATITUDE_MAX + north)) / 2,
    )


def _decode_unusual(score: float) -> Point:
    """Decodes a score at the northern edge of the map, or one that GEOADD cannot produce."""
    if -(2.0**63) <= score < 2.0**64:
        bits = int(score)
    else:
        # What the conversion to an integer gives on x86.
        bits = 0 if score > 0 else 1 << 63
    row, column = _divide(bits)
    area = Cell(column, row, STEPS_MAX).area
    longitude, latitude = (area.west + area.east) / 2, (area.south + area.north) / 2
    return Point(
        max(min(longitude, LONGITUDE_MAX), -LONGITUDE_MAX),
        max(min(latitude, LATITUDE_MAX), -LATITUDE_MAX),
    )


def text_of(point: Point) -> bytes:
    """Returns the standard geohash of 11 characters. Unlike scores, it also covers the poles."""
    cell = _cell_at(point, STEPS_MAX, latitude_max=90.0)
    bits = _interleave(cell.row, cell.column)
    # Ten characters take 50 of the 52 bits. As in Redis, the eleventh character is always 0.
    return bytes([_ALPHABET[bits >> (47 - 5 * place) & 31] for place in range(10)]) + b"0"


def distance_m(one: Point, other: Point) -> float:
    """The great-circle distance by the haversine formula."""
    half_east = math.sin((other.longitude * _RADIAN - one.longitude * _RADIAN) / 2)
    if half_east == 0.0:
        return _latitude_distance_m(one, other)
    latitude, other_latitude = one.latitude * _RADIAN, other.latitude * _RADIAN
    half_north = math.sin((other_latitude - latitude) / 2)
    part = half_north * half_north
    part += math.cos(latitude) * math.cos(other_latitude) * half_east * half_east
    return 2.0 * EARTH_RADIUS_M * math.asin(math.sqrt(part))


def _latitude_distance_m(one: Point, other: Point) -> float:
    return EARTH_RADIUS_M * abs(other.latitude * _RADIAN - one.latitude * _RADIAN)


class Shape(Protocol):
    """A part of the earth around a position; all lengths are in metres."""

    center: Point

    @property
    def half_width(self) -> float:
        """From the center to the east or west side."""

    @property
    def half_height(self) -> float:
        """From the center to the north or south side."""

    @property
    def reach(self) -> float:
        """From the center to the farthest point."""

    def distance_to(self, point: Point) -> float | None:
        """The distance from the center to a point inside; None if it is outside."""


class Circle:
    """All positions within a distance."""

    def __init__(self, center: Point, radius_m: float) -> None:
        self.center = center
        self.half_width = self.half_height = self.reach = radius_m

    def distance_to(self, point: Point) -> float | None:
        distance = distance_m(self.center, point)
        return None if distance > self.reach else distance


class Box:
    """A rectangle."""

    def __init__(self, center: Point, width_m: float, height_m: float) -> None:
        self.center = center
        self.half_width, self.half_height = width_m / 2, height_m / 2
        self.reach = math.hypot(self.half_width, self.half_height)

    def distance_to(self, point: Point) -> float | None:
        if _latitude_distance_m(point, self.center) > self.half_height:
            return None
        if distance_m(point, Point(self.center.longitude, point.latitude)) > self.half_width:
            return None
        return distance_m(self.center, point)


def cells_around(shape: Shape) -> list[Cell]:
    """The cells that together contain a shape, in the order in which Redis searches them."""
    bounds = _bounds(shape)
    steps = _steps_for(shape)
    cell = _cell_at(shape.center, steps)
    if steps > 1 and not _neighbours_contain(cell, bounds):
        steps -= 1
        cell = _cell_at(shape.center, steps)
    area = cell.area
    # The cell itself comes first, then north, south, east, west and the corners.
    found: list[Cell] = []
    for east, north in (
        (0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1),
    ):  # fmt: skip
        if steps >= 2 and (
            (north < 0 and area.south < bounds.south)
            or (north > 0 and area.north > bounds.north)
            or (east < 0 and area.west < bounds.west)
            or (east > 0 and area.east > bounds.east)
        ):
            continue
        neighbour = cell.neighbour(east, north)
        # With few cells, neighbours on both sides are the same one.
        if len(found) < 2 or neighbour != found[-1]:
            found.append(neighbour)
    return found


def _bounds(shape: Shape) -> Area:
    """A part of the map that contains a shape. Parallels are shorter near the poles."""
    longitude, latitude = shape.center
    north = shape.half_height / EARTH_RADIUS_M / _RADIAN
    if math.isinf(north):
        return Area(-north, -north, north, north)
    widest = latitude - north if latitude < 0 else latitude + north
    east = shape.half_width / EARTH_RADIUS_M / math.cos(widest * _RADIAN) / _RADIAN
    return Area(longitude - east, latitude - north, longitude + east, latitude + north)


def _steps_for(shape: Shape) -> int:
    """How often to divide the map, so that a cell and its neighbours usually contain a shape."""
    reach, latitude = shape.reach, abs(shape.center.latitude)
    if reach == 0:
        return STEPS_MAX
    steps = -1
    while reach < _MERCATOR_MAX:
        reach *= 2
        steps += 1
    steps -= (latitude > 66) + (latitude > 80)
    return min(max(steps, 1), STEPS_MAX)


def _neighbours_contain(cell: Cell, bounds: Area) -> bool:
    return (
        cell.neighbour(0, 1).area.north >= bounds.north
        and cell.neighbour(0, -1).area.south <= bounds.south
        and cell.neighbour(1, 0).area.east >= bounds.east
        and cell.neighbour(-1, 0).area.west <= bounds.west
    )
