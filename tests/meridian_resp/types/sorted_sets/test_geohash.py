"""Positions, their scores, and the cells that a search looks into."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from meridian_resp.types.sorted_sets.geohash import (
    EARTH_RADIUS_M,
    LATITUDE_MAX,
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

PALERMO = Point(13.361389, 38.115556)
CATANIA = Point(15.087269, 37.502669)

points = st.builds(Point, st.floats(-180, 180), st.floats(-LATITUDE_MAX, LATITUDE_MAX))
#: Away from the ends of the map, beyond which Redis does not look.
inner_points = st.builds(Point, st.floats(-120, 120), st.floats(-60, 60))


def test_the_examples_of_redis() -> None:
    """Scores, geohashes and distances from the documentation of GEOADD and GEOHASH."""
    assert encode(PALERMO) == 3479099956230698
    assert text_of(decode(3479099956230698)) == b"sqc8b49rny0"
    assert text_of(decode(encode(CATANIA))) == b"sqdtr74hyu0"
    assert distance_m(decode(encode(PALERMO)), decode(encode(CATANIA))) == pytest.approx(
        166274.1516, abs=0.0001
    )


@given(points)
def test_a_score_is_less_than_a_metre_away(point: Point) -> None:
    assert distance_m(point, decode(float(encode(point)))) < 0.6


@given(inner_points, st.floats(0, 1_500_000), st.floats(0, 1_500_000), st.data())
@example(Point(0.0, 0.0), 1000.0, 1000.0, None)
def test_the_cells_contain_the_area(
    center: Point, width_m: float, height_m: float, data: st.DataObject | None
) -> None:
    shapes: list[Shape] = [Circle(center, width_m), Box(center, width_m, height_m)]
    for shape in shapes:
        ranges = [cell.scores for cell in cells_around(shape)]
        east, north = data.draw(st.tuples(*[st.floats(-1, 1)] * 2)) if data else (0.5, 0.5)
        degrees = 180 / 3.14159 / EARTH_RADIUS_M
        point = Point(
            center.longitude + 2 * east * shape.half_width * degrees,
            center.latitude + north * shape.half_height * degrees,
        )
        if shape.distance_to(point) is not None:
            assert any(low <= encode(point) < high for low, high in ranges)
