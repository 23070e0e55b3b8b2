"""Geo commands, with distances and coordinates equal to the last digit."""

import random
from typing import TYPE_CHECKING

import pytest

from compat_tests.command_names import GEO

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

SICILY = ("13.361389", "38.115556", "Palermo", "15.087269", "37.502669", "Catania")
CIRCLE = ("FROMLONLAT", 15, 37, "BYRADIUS", 200, "km")
#: One valid call of each command.
CALLS: dict[str, tuple[Argument, ...]] = {
    "geoadd": ("k", *SICILY, 12, 37, "new"),
    "geodist": ("k", "Palermo", "Catania"),
    "geohash": ("k", "Palermo", "none"),
    "geopos": ("k", "Palermo", "none"),
    "georadius": ("k", 15, 37, 200, "km"),
    "georadius_ro": ("k", 15, 37, 200, "km"),
    "georadiusbymember": ("k", "Palermo", 200, "km"),
    "georadiusbymember_ro": ("k", "Palermo", 200, "km"),
    "geosearch": ("k", *CIRCLE),
    "geosearchstore": ("k", "k", *CIRCLE),
}
DETAILS = ("WITHCOORD", "WITHDIST", "WITHHASH")


@pytest.mark.parametrize("name", GEO)
def test_commands_on_each_state_of_a_key(both: Both, name: str) -> None:
    """Positions, no key, a string; with too few and too many arguments."""
    call = CALLS[name]
    both.do("GEOADD", "k", *SICILY)
    both.do(name, *call)
    both.do("ZRANGE", "k", 0, -1, "WITHSCORES")
    both.do("DEL", "k")
    both.do(name, *call)
    both.do("SET", "k", "text")
    both.do(name, *call)
    both.do("DEL", "k")
    both.do(name)
    both.do(name, "k")
    both.do(name, *call, "x", "y", "z")
    both.do(name, *call, "COUNT")


def test_positions(both: Both) -> None:
    """Includes positions at and beyond the limits of the map."""
    for longitude, latitude in (
        (180, "85.05112878"), (-180, "-85.05112878"), (0, 0), ("-0.0", "1e-9"), (179.999999, -1),
        (181, 0), (0, 86), ("x", 1), (1, "nan"), ("inf", 1), ("1.5e2", "0x10"),
    ):  # fmt: skip
        both.do("GEOADD", "k", longitude, latitude, f"{longitude},{latitude}")
    members = both.do("ZRANGE", "k", 0, -1)
    both.do("GEOPOS", "k", *members)
    both.do("GEOHASH", "k", *members)
    for member in members:
        for unit in ("m", "KM", "ft", "mi", "x"):
            both.do("GEODIST", "k", members[0], member, unit)
    both.do("GEOADD", "k", "NX", "CH", 1, 1, members[0])
    both.do("GEOADD", "k", "XX", "CH", 1, 1, members[0], 2, 2, "new")
    both.do("GEOADD", "k", "NX", "XX", 1, 1, "new")
    both.do("GEOADD", "k", "INCR", 1, 1, "new")
    both.do(
        "ZADD", "scores", -1, "a", "inf", "b", "-inf", "c", "1e19", "d", "2.5", "e", "1e300", "f"
    )
    both.do("GEOPOS", "scores", *"abcdef")


def test_random_searches(both: Both) -> None:
    """Areas of all sizes everywhere on the map, with every option."""
    rng = random.Random(both.protocol)
    both.do("GEOADD", "near", *[
        word for n in range(300)
        for word in (rng.uniform(13, 14), rng.uniform(37, 38), f"m{n}")
    ])  # fmt: skip
    both.do("GEOADD", "far", *[
        word for n in range(500)
        for word in (rng.uniform(-180, 180), rng.uniform(-85, 85), f"m{n}")
    ])  # fmt: skip
    for _ in range(40):
        key = rng.choice(["near", "far"])
        if key == "near":
            center = ("FROMLONLAT", rng.uniform(13, 14), rng.uniform(37, 38))
            size: float = rng.choice([0, 1, 10, 50, 100])
        else:
            center = ("FROMLONLAT", rng.uniform(-180, 180), rng.uniform(-85, 85))
            size = rng.choice([100, 1000, 3000, 5000])
        area = rng.choice([
            ("BYRADIUS", size, rng.choice(["km", "mi"])),
            ("BYBOX", size, rng.uniform(0, 2 * size), rng.choice(["km", "mi"])),
        ])  # fmt: skip
        order = rng.choice([(), ("ASC",), ("DESC",)])
        count = rng.choice([(), ("COUNT", 3), ("COUNT", 5, "ANY"), ("COUNT", 10_000)])
        details = rng.sample(DETAILS, rng.randrange(4))
        both.do("GEOSEARCH", key, *center, *area, *order, *count, *details)
        both.do("GEOSEARCHSTORE", "result", key, *center, *area, *count, "STOREDIST")
        both.do("ZRANGE", "result", 0, -1, "WITHSCORES")
    for number in range(0, 500, 50):
        both.do("GEORADIUSBYMEMBER", "far", f"m{number}", 3000, "km", *DETAILS)
        both.do("GEORADIUSBYMEMBER", "far", f"m{number}", 3000, "km", "STORE", "result")
        both.do("ZRANGE", "result", 0, -1, "WITHSCORES")


def test_options_that_do_not_fit(both: Both) -> None:
    """Each is refused with the same text, whether the key exists or not."""
    both.do("GEOADD", "k", *SICILY)
    here = ("FROMLONLAT", 15, 37)
    radius = ("BYRADIUS", 200, "km")
    for key in ("k", "none"):
        for options in (
            (*here, *here, *radius), (*here, "FROMMEMBER", "Palermo", *radius),
            ("FROMMEMBER", "none", *radius), (*here, *radius, "BYBOX", 1, 1, "m"),
            (*here, "ASC", "DESC", "ASC", "ASC"), (*radius, "ASC", "ASC", "ASC"),
            (*here, "BYRADIUS", -1, "km"), (*here, "BYRADIUS", "x", "km"),
            (*here, "BYRADIUS", 1, "x"), (*here, "BYBOX", "x", 1, "m"),
            (*here, "BYBOX", 1, "x", "m"), (*here, "BYBOX", -1, 1, "m"),
            (*here, *radius, "COUNT", 0), (*here, *radius, "COUNT", "x"),
            (*here, *radius, "ANY"), (*here, *radius, "STORE", "d"),
            (*here, *radius, "STOREDIST"), (*here, *radius, "WITHDIST"), (*here, "BYRADIUS", 1),
        ):  # fmt: skip
            both.do("GEOSEARCH", key, *options)
            both.do("geosearchstore", "d", key, *options)
        for options in (
            ("STORE", "d"), ("STOREDIST", "d", "STORE", "e"), ("STORE",),
            ("STORE", "d", "WITHDIST"), ("STORE", "d", "STOREDIST", "d"),
            ("ANY",), ("FROMMEMBER", "Palermo"), ("COUNT", 1, "DESC"),
        ):  # fmt: skip
            both.do("GEORADIUS", key, 15, 37, 200, "km", *options)
            both.do("GEORADIUS_RO", key, 15, 37, 200, "km", *options)
            both.do("GEORADIUSBYMEMBER", key, "Palermo", 200, "km", *options)
            both.do("GEORADIUSBYMEMBER_RO", key, "Palermo", 200, "km", *options)
            both.do("ZRANGE", "d", 0, -1, "WITHSCORES")
        both.do("GEORADIUS", key, 200, 37, -1, "km")
        both.do("GEORADIUSBYMEMBER", key, "none", -1, "km")
        both.do("GEORADIUSBYMEMBER", key, "Palermo", -1, "km")


def test_shapes_larger_than_the_earth(both: Both) -> None:
    both.do("GEOADD", "k", *SICILY)
    for shape in (("BYRADIUS", "inf"), ("BYBOX", "1e200", 1), ("BYBOX", "inf", "inf")):
        both.do("GEOSEARCH", "k", "FROMLONLAT", 15, 37, *shape, "m", "ASC")
