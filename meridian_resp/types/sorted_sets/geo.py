"""The GEO commands. Positions are members of a sorted set with geohashes as scores."""

import heapq
from collections.abc import Callable
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.declarations import KEY, READ, REPLAYED, UPDATE, integer, word
from meridian_resp.commands.long_work import in_parts, store
from meridian_resp.commands.reading import read_collection
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    NULL_ARRAY,
    ZERO,
    Array,
    Parts,
    Reply,
    array,
    bulk,
)
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, Slices, run_to_end
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.sorted_sets.adding import score_argument, zadd
from meridian_resp.types.sorted_sets.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    Box,
    Circle,
    Point,
    Shape,
    cells_around,
    decode,
    distance_m,
    encode,
    text_of,
)
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES, order_key, score_of
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: Members of a cell whose distance is computed in one slice.
SLICE_MEMBERS: Final = 200
#: Metres in each unit.
UNITS: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
UNIT: Final = Argument("unit", "oneof", arguments=(word("m"), word("km"), word("ft"), word("mi")))
MEMBERS: Final = Argument("member", multiple=True)
LONGITUDE: Final = Argument("longitude", "double")
LATITUDE: Final = Argument("latitude", "double")
RADIUS: Final = Argument("radius", "double")
DETAILS: Final = (
    word("withcoord", optional=True),
    word("withdist", optional=True),
    word("withhash", optional=True),
)
ORDER: Final = Argument("order", "oneof", optional=True, arguments=(word("asc"), word("desc")))
COUNT: Final = Argument(
    "count", "block", optional=True,
    arguments=(integer("count", "COUNT"), word("any", optional=True)),
)  # fmt: skip
COUNT_AND_NEW_ANY: Final = Argument(
    "count", "block", optional=True,
    arguments=(integer("count", "COUNT"), word("any", optional=True, since="6.2.0")),
)  # fmt: skip
STORED: Final = (
    Argument("key", "key", "STORE", optional=True, key_spec_index=1),
    Argument("key", "key", "STOREDIST", optional=True, key_spec_index=2),
)
AREA: Final = (
    Argument(
        "from", "oneof",
        arguments=(
            Argument("member", token="FROMMEMBER"),
            Argument(
                "longitude_latitude", "block", "FROMLONLAT", arguments=(LONGITUDE, LATITUDE)
            ),
        ),
    ),
    Argument(
        "by", "oneof",
        arguments=(
            Argument(
                "circle", "block", arguments=(Argument("radius", "double", "BYRADIUS"), UNIT)
            ),
            Argument(
                "box", "block",
                arguments=(
                    Argument("width", "double", "BYBOX"), Argument("height", "double"), UNIT,
                ),
            ),
        ),
    ),
)  # fmt: skip
SEARCH_COST: Final = (
    "O(N+M*log(M)) where N is the number of members in the geohash cells that cover the area,"
    " and M the number inside the area."
)
UPPER_CASE_UNITS: Final = ("7.0.0", "Units may be in upper case.")
NEW_ANY: Final = ("6.2.0", "`ANY` may follow `COUNT`.")


@command(
    "GEOADD", arity=-5, flags=Flag.WRITE | Flag.DENYOOM, group=Group.GEO, since="3.2.0",
    summary="Adds members with their positions to a sorted set, or changes their positions.",
    complexity="O(log(N)) for each member.",
    keys=[UPDATE], categories=["@geo"],
    arguments=[
        KEY,
        Argument("condition", "oneof", optional=True, since="6.2.0",
                 arguments=(word("nx"), word("xx"))),
        Argument("change", "pure-token", "CH", optional=True, since="6.2.0"),
        Argument("longitude_latitude_member", "block", multiple=True,
                 arguments=(LONGITUDE, LATITUDE, Argument("member"))),
    ],
    history=[("6.2.0", "First version with `CH`, `NX` and `XX`.")],
    event="zadd",
)  # fmt: skip
def geoadd(context: Context, arguments: list[bytes]) -> Outcome:
    """GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]."""
    first = 2
    while first < len(arguments) and arguments[first].upper() in (b"NX", b"XX", b"CH"):
        first += 1
    options, given = arguments[2:first], arguments[first:]
    if len(given) % 3 or {b"NX", b"XX"} <= {option.upper() for option in options}:
        raise CommandError(SYNTAX)
    scored = []
    for index in range(0, len(given), 3):
        point = _point_argument(given[index], given[index + 1])
        scored += [b"%d" % encode(point), given[index + 2]]
    return zadd(context, [b"ZADD", arguments[1], *options, *scored])


def _point_argument(longitude: bytes, latitude: bytes) -> Point:
    """A position on the map. Raises CommandError."""
    point = Point(score_argument(longitude), score_argument(latitude))
    if abs(point.longitude) > LONGITUDE_MAX or abs(point.latitude) > LATITUDE_MAX:
        raise CommandError(
            f"ERR invalid longitude,latitude pair {point.longitude:f},{point.latitude:f}"
        )
    return point


@command(
    "GEOPOS", arity=-2, flags=Flag.READONLY, group=Group.GEO, since="3.2.0",
    summary="Returns the positions of members.",
    complexity="O(N) where N is the number of members asked for.",
    keys=[READ], categories=["@geo"], arguments=[KEY, MEMBERS],
)  # fmt: skip
def geopos(context: Context, arguments: list[bytes]) -> Reply:
    """GEOPOS key [member ...]: longitude and latitude, null for each that does not exist."""
    points = _points(context, arguments)
    return Array(
        [NULL_ARRAY if point is None else _shown_point(context, point) for point in points]
    )


@command(
    "GEOHASH", arity=-2, flags=Flag.READONLY, group=Group.GEO, since="3.2.0",
    summary="Returns the positions of members as standard geohashes.",
    complexity="O(N) where N is the number of members asked for.",
    keys=[READ], categories=["@geo"], arguments=[KEY, MEMBERS],
)  # fmt: skip
def geohash(context: Context, arguments: list[bytes]) -> Reply:
    """GEOHASH key [member ...]: null for each that does not exist."""
    points = _points(context, arguments)
    return Array([None if point is None else bulk(text_of(point)) for point in points])


def _points(context: Context, arguments: list[bytes]) -> list[Point | None]:
    current = read_collection(context, arguments[1], SortedSet)
    scores = {} if current is None else current.scores
    found = [scores.get(member) for member in arguments[2:]]
    return [None if score is None else decode(score) for score in found]


def _shown_point(context: Context, point: Point) -> bytes:
    """Encodes longitude and latitude with up to 17 decimals."""
    texts = [(b"%.17f" % number).rstrip(b"0").rstrip(b".") for number in point]
    if context.session.protocol >= 3:
        return b"*2\r\n,%b\r\n,%b\r\n" % tuple(texts)
    return b"*2\r\n%b%b" % (bulk(texts[0]), bulk(texts[1]))


@command(
    "GEODIST", arity=-4, flags=Flag.READONLY, group=Group.GEO, since="3.2.0",
    summary="Returns how far apart two members are, in meters by default.", complexity="O(1)",
    keys=[READ], categories=["@geo"],
    arguments=[
        KEY, Argument("member1"), Argument("member2"), attrs.evolve(UNIT, optional=True),
    ],
)  # fmt: skip
def geodist(context: Context, arguments: list[bytes]) -> Reply:
    """GEODIST key member member [M | KM | FT | MI]: null if one does not exist."""
    unit = _unit_argument(arguments[4]) if len(arguments) == 5 else 1.0
    if len(arguments) > 5:
        raise CommandError(SYNTAX)
    one, other = _points(context, arguments[:4])
    if one is None or other is None:
        return None
    return _shown_distance(distance_m(one, other) / unit)


def _shown_distance(distance: float) -> bytes:
    """Encodes a distance with four decimals."""
    whole, part = divmod(round(distance * 10000.0), 10000)
    return bulk(b"%d.%04d" % (whole, part))


def _unit_argument(text: bytes) -> float:
    """Metres in a unit. Raises CommandError."""
    unit = UNITS.get(text.upper())
    if unit is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return unit


# --- searches ---

#: Options of searches with the number of their values.
SEARCH_OPTIONS: Final = {
    b"WITHDIST": 0, b"WITHHASH": 0, b"WITHCOORD": 0, b"ANY": 0, b"ASC": 0, b"DESC": 0, b"COUNT": 1,
    REPLAYED: 0,
}  # fmt: skip
STORING: Final = {b"STORE": 1, b"STOREDIST": 1}
AREA_OPTIONS: Final = {b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
#: Options that exclude each other.
RIVALS: Final = {
    b"FROMMEMBER": b"FROMLONLAT", b"FROMLONLAT": b"FROMMEMBER",
    b"BYRADIUS": b"BYBOX", b"BYBOX": b"BYRADIUS",
}  # fmt: skip


@attrs.define(eq=False)
class Search:
    """A call of a command that searches an area.

    Attributes:
        current: the sorted set; None if the key does not exist.
        options: the options of the command, with the number of their values.
        given: the options of this call.
        center: None until it has been parsed.
        area: returns the area around a center; None until it has been parsed.
        unit: metres in the unit of distances.
        count: maximum number of members; 0 for all.
    """

    current: SortedSet | None
    options: dict[bytes, int]
    given: set[bytes] = attrs.field(factory=set)
    center: Point | None = None
    area: Callable[[Point], Shape] | None = None
    unit: float = 1.0
    count: int = 0
    is_descending: bool = False
    destination: bytes | None = None

    def read_options(self, words: list[bytes]) -> None:
        """Reads all options. Raises CommandError."""
        index = 0
        while index < len(words):
            option = words[index].upper()
            end = index + 1 + self.options.get(option, 0)
            is_known = option in self.options and end <= len(words)
            if not is_known or RIVALS.get(option) in self.given:
                raise CommandError(SYNTAX)
            self._read_option(option, words[index + 1 : end])
            self.given.add(option)
            index = end

    def _read_option(self, option: bytes, values: list[bytes]) -> None:
        match option:
            case b"ASC" | b"DESC":
                self.is_descending = option == b"DESC"
            case b"COUNT":
                self.count = integer_argument(values[0])
                if self.count <= 0:
                    raise CommandError("ERR COUNT must be > 0")
            case b"STORE" | b"STOREDIST" if values:
                self.destination = values[0]
                self.given -= {b"STORE", b"STOREDIST"}
            case b"FROMMEMBER":
                self.set_member(values[0])
            case b"FROMLONLAT":
                self.center = _point_argument(*values)
            case b"BYRADIUS":
                self.set_radius(*values)
            case b"BYBOX":
                self._set_box(*values)

    def set_member(self, member: bytes) -> None:
        """Searches around a member."""
        score = 0.0 if self.current is None else self.current.scores.get(member)
        if score is None:
            raise CommandError("ERR could not decode requested zset member")
        self.center = decode(score)

    def set_radius(self, radius: bytes, unit: bytes) -> None:
        """Searches in a circle."""
        length = score_argument(radius, "ERR need numeric radius")
        if length < 0:
            raise CommandError("ERR radius cannot be negative")
        metres = self.unit = _unit_argument(unit)
        self.area = lambda center: Circle(center, length * metres)

    def _set_box(self, width: bytes, height: bytes, unit: bytes) -> None:
        east = score_argument(width, "ERR need numeric width")
        north = score_argument(height, "ERR need numeric height")
        if east < 0 or north < 0:
            raise CommandError("ERR height or width cannot be negative")
        metres = self.unit = _unit_argument(unit)
        self.area = lambda center: Box(center, east * metres, north * metres)

    def run(self, context: Context, arguments: list[bytes], source: bytes) -> Outcome:
        """Replies with the members of the key `source` that are in the area, or stores them."""
        self._check(arguments[0].decode("latin-1"))
        if self.current is None:
            if self.destination is None:
                return EMPTY_ARRAY
            context.effects.delete(context.database, self.destination)
            return ZERO
        assert self.center is not None
        assert self.area is not None
        shape = self.area(self.center)
        keys: list[bytes] = []
        for cell in cells_around(shape):
            low, high = [self.current.position(order_key(score, b"")) for score in cell.scores]
            keys += self.current.order[low:high]
        search = self._find(shape, keys)
        if self.destination is not None:
            steps = self._collect(search)
            return store(context, arguments, self.destination, [source], len(keys), steps)
        work = Slices(self._reply(context, search))
        return work if len(keys) > SLICE_MEMBERS else run_to_end(work)

    def _check(self, name: str) -> None:
        """Checks the options together. Raises CommandError."""
        chooses_area = b"BYBOX" in self.options
        if self.destination is not None and self.given & {b"WITHDIST", b"WITHHASH", b"WITHCOORD"}:
            what = "GEOSEARCHSTORE" if chooses_area else "STORE option in GEORADIUS"
            raise CommandError(
                f"ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )
        if chooses_area and self.center is None:
            raise CommandError(
                f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )
        if chooses_area and self.area is None:
            raise CommandError(
                f"ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )
        if b"ANY" in self.given and not self.count:
            raise CommandError("ERR the ANY argument requires COUNT argument")

    def _find(self, shape: Shape, keys: list[bytes]) -> Steps[list[Found]]:
        found: list[Found] = []
        wanted = self.count if b"ANY" in self.given else len(keys)
        for start in range(0, len(keys), SLICE_MEMBERS):
            for key in keys[start : start + SLICE_MEMBERS]:
                score = score_of(key)
                point = decode(score)
                distance = shape.distance_to(point)
                if distance is not None and len(found) < wanted:
                    found.append(Found(key[SCORE_BYTES:], score, point, distance / self.unit))
            if len(found) >= wanted:
                break
            yield
        if self.given & {b"ASC", b"DESC"} or (self.count and b"ANY" not in self.given):
            found = yield from self._by_distance(found)
        if 0 < self.count < len(found):
            is_tie = found[self.count - 1].distance == found[self.count].distance
            if is_tie and REPLAYED in self.given:
                raise CommandError(
                    "ERR the command does not determine which equally distant members Redis has"
                    " stored"
                )
            del found[self.count :]
        return found

    def _by_distance(self, found: list[Found]) -> Steps[list[Found]]:
        """Sorts stably. With COUNT it returns at most one member more, which shows a tie."""
        distance, runs, ordered = attrgetter("distance"), [], []
        for part in in_parts(found):
            runs.append(sorted(part, key=distance, reverse=self.is_descending))
            yield
        merged = heapq.merge(*runs, key=distance, reverse=self.is_descending)
        for part in in_parts(islice(merged, min(self.count or len(found), len(found)) + 1)):
            ordered += part
            yield
        return ordered

    def _reply(self, context: Context, search: Steps[list[Found]]) -> Steps[Reply]:
        found = yield from search
        if len(found) <= SLICE_MEMBERS:
            return Array([self._shown(context, one) for one in found])
        pieces = [b"*%d\r\n" % len(found)]
        for part in in_parts(found):
            yield
            pieces.append(b"".join([self._shown(context, one) for one in part]))
        return Parts(pieces)

    def _collect(self, search: Steps[list[Found]]) -> Steps[SortedSet]:
        result = SortedSet()
        score = attrgetter("distance" if b"STOREDIST" in self.given else "score")
        for part in in_parts((yield from search)):
            result.apply({one.member: score(one) for one in part})
            yield
        return result

    def _shown(self, context: Context, found: Found) -> bytes:
        items = [bulk(found.member)]
        if b"WITHDIST" in self.given:
            items.append(_shown_distance(found.distance))
        if b"WITHHASH" in self.given:
            items.append(integer_reply(int(found.score)))
        if b"WITHCOORD" in self.given:
            items.append(_shown_point(context, found.point))
        return items[0] if len(items) == 1 else array(items)


@attrs.frozen(eq=False)
class Found:
    """A member in the area; its distance is in the unit that was asked for."""

    member: bytes
    score: float
    point: Point
    distance: float


@command(
    "GEOSEARCH", arity=-7, flags=Flag.READONLY, group=Group.GEO, since="6.2.0",
    summary="Returns the members in a circle or a box.",
    complexity=SEARCH_COST, keys=[READ], categories=["@geo"],
    arguments=[KEY, *AREA, ORDER, COUNT, *DETAILS], history=[UPPER_CASE_UNITS],
)  # fmt: skip
def geosearch(context: Context, arguments: list[bytes]) -> Outcome:
    """GEOSEARCH key FROMMEMBER m | FROMLONLAT x y BYRADIUS r unit | BYBOX w h unit [...]."""
    current = read_collection(context, arguments[1], SortedSet)
    search = Search(current, SEARCH_OPTIONS | AREA_OPTIONS)
    search.read_options(arguments[2:])
    return search.run(context, arguments, arguments[1])


@command(
    "GEOSEARCHSTORE", arity=-8, flags=Flag.WRITE | Flag.DENYOOM, group=Group.GEO, since="6.2.0",
    summary="Finds the members in a circle or a box, and stores them in a key.",
    complexity=SEARCH_COST, keys=[Keys(("OW", "update")), Keys(("RO", "access"), first=2)],
    categories=["@geo"],
    arguments=[
        Argument("destination", "key", key_spec_index=0),
        Argument("source", "key", key_spec_index=1),
        *AREA,
        ORDER,
        COUNT,
        word("storedist", optional=True),
    ],
    history=[UPPER_CASE_UNITS],
)  # fmt: skip
def geosearchstore(context: Context, arguments: list[bytes]) -> Outcome:
    """GEOSEARCHSTORE destination source ... [STOREDIST]: how many were stored."""
    current = read_collection(context, arguments[2], SortedSet)
    options = SEARCH_OPTIONS | AREA_OPTIONS | {b"STOREDIST": 0}
    search = Search(current, options, destination=arguments[1])
    search.read_options(arguments[3:])
    return search.run(context, arguments, arguments[2])


def _stored_after(keyword: str, first: int) -> Keys:
    """The keys after every such option. The last one is written, so the first is not enough."""

    def search(arguments: list[bytes]) -> list[int]:
        found, index = [], first
        while index < len(arguments) - 1:
            option = arguments[index].upper()
            if option == keyword.encode():
                found.append(index + 1)
            index += 1 + (SEARCH_OPTIONS | STORING).get(option, 0)
        return found

    return Keys(("OW", "update"), keyword=keyword, keyword_from=first, search=search)


@command(
    "GEORADIUS", arity=-6, flags=Flag.WRITE | Flag.DENYOOM | Flag.MOVABLEKEYS, group=Group.GEO,
    since="3.2.0", summary="Returns or stores the members within a distance of a position.",
    complexity=SEARCH_COST,
    keys=[READ, _stored_after("STORE", 6), _stored_after("STOREDIST", 6)],
    categories=["@geo"],
    arguments=[
        KEY, LONGITUDE, LATITUDE, RADIUS, UNIT, *DETAILS, COUNT_AND_NEW_ANY, ORDER, *STORED,
    ],
    history=[NEW_ANY, UPPER_CASE_UNITS], documentation_flags=["deprecated"],
    deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH ... BYRADIUS` or `GEOSEARCHSTORE ... BYRADIUS`",
    event="georadiusstore",
)  # fmt: skip
def georadius(context: Context, arguments: list[bytes]) -> Outcome:
    """GEORADIUS key longitude latitude radius unit [...]."""
    return _search_circle(context, arguments, SEARCH_OPTIONS | STORING)


@command(
    "GEORADIUS_RO", arity=-6, flags=Flag.READONLY, group=Group.GEO, since="3.2.10",
    summary="Returns the members within a distance of a position.",
    complexity=SEARCH_COST, keys=[READ], categories=["@geo"],
    arguments=[KEY, LONGITUDE, LATITUDE, RADIUS, UNIT, *DETAILS, COUNT_AND_NEW_ANY, ORDER],
    history=[NEW_ANY], documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH ... BYRADIUS`",
)  # fmt: skip
def georadius_ro(context: Context, arguments: list[bytes]) -> Outcome:
    """GEORADIUS_RO key longitude latitude radius unit [...]."""
    return _search_circle(context, arguments, SEARCH_OPTIONS)


def _search_circle(context: Context, arguments: list[bytes], options: dict[bytes, int]) -> Outcome:
    search = Search(read_collection(context, arguments[1], SortedSet), options)
    search.center = _point_argument(arguments[2], arguments[3])
    search.set_radius(arguments[4], arguments[5])
    search.read_options(arguments[6:])
    return search.run(context, arguments, arguments[1])


@command(
    "GEORADIUSBYMEMBER", arity=-5, flags=Flag.WRITE | Flag.DENYOOM | Flag.MOVABLEKEYS,
    group=Group.GEO, since="3.2.0",
    summary="Returns or stores the members within a distance of a given member.",
    complexity=SEARCH_COST,
    keys=[READ, _stored_after("STORE", 5), _stored_after("STOREDIST", 5)],
    categories=["@geo"],
    arguments=[KEY, Argument("member"), RADIUS, UNIT, *DETAILS, COUNT, ORDER, *STORED],
    history=[UPPER_CASE_UNITS], documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH ... FROMMEMBER ... BYRADIUS` or `GEOSEARCHSTORE ... FROMMEMBER ..."
    " BYRADIUS`",
    event="georadiusstore",
)  # fmt: skip
def georadiusbymember(context: Context, arguments: list[bytes]) -> Outcome:
    """GEORADIUSBYMEMBER key member radius unit [...]."""
    return _search_around_member(context, arguments, SEARCH_OPTIONS | STORING)


@command(
    "GEORADIUSBYMEMBER_RO", arity=-5, flags=Flag.READONLY, group=Group.GEO, since="3.2.10",
    summary="Returns the members within a distance of a given member.",
    complexity=SEARCH_COST, keys=[READ], categories=["@geo"],
    arguments=[KEY, Argument("member"), RADIUS, UNIT, *DETAILS, COUNT, ORDER],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH ... FROMMEMBER ... BYRADIUS`",
)  # fmt: skip
def georadiusbymember_ro(context: Context, arguments: list[bytes]) -> Outcome:
    """GEORADIUSBYMEMBER_RO key member radius unit [...]."""
    return _search_around_member(context, arguments, SEARCH_OPTIONS)


def _search_around_member(
    context: Context, arguments: list[bytes], options: dict[bytes, int]
) -> Outcome:
    search = Search(read_collection(context, arguments[1], SortedSet), options)
    if search.current is not None:
        search.set_member(arguments[2])
        search.set_radius(arguments[3], arguments[4])
    search.read_options(arguments[5:])
    return search.run(context, arguments, arguments[1])
