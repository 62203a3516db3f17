"""Places and distances, which every node has to compute alike."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.kv.algorithms.geohash import (
    LATITUDE_MAX,
    Point,
    Window,
    cosine,
    distance,
    geohash_of,
    point_of,
    ranges_around,
    score_of,
    sine,
)
from raftkv.kv.store import KvStore
from tests.support.kv.commands import command
from tests.support.kv.driver import apply

PLACES = st.builds(Point, st.floats(-180, 180), st.floats(-LATITUDE_MAX, LATITUDE_MAX))


@given(st.floats(-2 * math.pi, 2 * math.pi))
def test_sines_are_those_of_the_c_library_but_for_the_last_bits(angle):
    assert sine(angle) == pytest.approx(math.sin(angle), abs=1e-15)
    assert cosine(angle / 2) == pytest.approx(math.cos(angle / 2), abs=1e-15)


@given(PLACES, PLACES, st.floats(0, 8))
def test_search_ranges_cover_every_point_within_the_radius(center, place, digits):
    metres = 10**digits
    if distance(center, place) <= metres:
        score = score_of(place)
        assert any(low <= score < high for low, high in ranges_around(center, metres, metres))


@given(PLACES)
def test_score_round_trip_is_accurate_to_a_metre(place):
    assert distance(place, point_of(score_of(place))) < 1


@given(PLACES, st.floats(-1, 1), st.floats(-1, 1), st.floats(-6, 2))
def test_a_window_keeps_a_point_at_the_very_edge_of_a_circle(center, east, north, digits):
    longitude = (center.longitude + east * 10**digits + 180) % 360 - 180
    latitude = max(-LATITUDE_MAX, min(LATITUDE_MAX, center.latitude + north * 10**digits))
    score = float(score_of(Point(longitude, latitude)))
    metres = distance(center, point_of(score))
    assert Window(center, metres, metres).may_hold(score)


@pytest.mark.parametrize("place", [(13.42, 52.5), (13.38, 52.5), (13.4, 52.51), (13.4, 52.49)])
def test_a_window_drops_a_point_just_beside_it(place):
    assert not Window(Point(13.4, 52.5), 1000, 1000).may_hold(float(score_of(Point(*place))))


def test_a_search_nearby_looks_at_few_places():
    ranges = ranges_around(Point(13.4, 52.5), 1000, 1000)
    assert len(ranges) <= 9
    assert sum(high - low for low, high in ranges) < 2**52 / 1_000_000


def test_known_places():
    palermo, catania = Point(13.361389, 38.115556), Point(15.087269, 37.502669)
    assert geohash_of(score_of(palermo)) == b"sqc8b49rny0"
    assert distance(palermo, catania) == pytest.approx(166274, abs=1)
    assert distance(Point(0, 0), Point(180, 0)) == pytest.approx(math.pi * 6372797.560856)


def test_a_point_on_the_eastern_edge_is_found_by_every_build():
    """Its score is above 2**53, where the compiled build would round an integer bound."""
    search = command("GEOSEARCH", "g", "FROMMEMBER", "p", "BYRADIUS", 0, "m")
    store = KvStore()
    apply(store, [command("GEOADD", "g", 180, 0, "p")])
    assert store.execute(search) == [b"p"]
