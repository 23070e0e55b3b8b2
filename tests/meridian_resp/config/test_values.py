"""Types of option values."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.encoding import decode, encode
from cluster.identity import Endpoint
from cluster.membership.node_metadata import ALL_ROLES, Role
from meridian_resp.config.choices import AppendFsync
from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.redis_values import (
    BufferLimit,
    BufferLimits,
    BufferLimitsType,
    CommandRename,
    CommandRenamesType,
    KeyspaceEvents,
    KeyspaceEventsType,
    SavePoint,
    SavePointsType,
)
from meridian_resp.config.sources import parse_toml, words_of_value
from meridian_resp.config.values import (
    INT64_MAX,
    SEEDS_MAX,
    AddressesType,
    AddressType,
    ChoiceType,
    DecimalType,
    EndpointsType,
    IntegersType,
    IntegerType,
    MemoryType,
    NameType,
    OctalType,
    RolesType,
    SecretType,
    SwitchType,
    TextType,
    ValueType,
    format_memory,
    parse_integer,
    parse_memory,
)


def check_round_trip(value_type: ValueType[Any], value: Any) -> None:
    """All written forms of a value give it back: lines, CONFIG GET's text and TOML."""
    parsed: Any = None
    for line in value_type.lines(value):
        again = value_type.parse(line, value)
        parsed = again if parsed is None else value_type.combine(parsed, again)
    assert parsed == value
    text = value_type.format(value)
    words = text.split(" ") if value_type.several else [text]
    assert value_type.parse(words, value) == value
    toml_words = words_of_value(value_type.toml(value))
    assert toml_words is not None
    assert value_type.parse(toml_words, value) == value


@given(st.integers(-INT64_MAX - 1, INT64_MAX))
def test_integers_round_trip(number: int) -> None:
    check_round_trip(IntegerType(-INT64_MAX - 1, INT64_MAX), number)


@pytest.mark.parametrize("text", ["", " 1", "1 ", "+1", "01", "1.0", "0x10", "-0", "one", "²"])
def test_integers_are_read_strictly(text: str) -> None:
    with pytest.raises(ValueRefusedError, match="couldn't be parsed into an integer"):
        parse_integer(text)


def test_integers_beyond_64_bits_are_not_numbers() -> None:
    assert parse_integer(str(INT64_MAX)) == INT64_MAX
    with pytest.raises(ValueRefusedError, match="couldn't be parsed"):
        parse_integer(str(INT64_MAX + 1))
    with pytest.raises(ValueRefusedError, match="couldn't be parsed"):
        parse_integer("9" * 5000)


def test_bounds_are_named() -> None:
    with pytest.raises(ValueRefusedError) as refused:
        IntegerType(0, 65535).parse(["70000"], 0)
    assert str(refused.value) == "argument must be between 0 and 65535 inclusive"


@given(st.integers(0, 10**6))
def test_clamped_integers_are_pulled_into_their_range(number: int) -> None:
    clamped = IntegerType(0, 10**6, clamp=(1, 500)).parse([str(number)], 10)
    assert clamped == min(max(number, 1), 500)


@pytest.mark.parametrize("arguments", [[], ["1", "2"]])
@pytest.mark.parametrize(
    ("value_type", "current"),
    [
        (IntegerType(0, 9), 1),
        (OctalType(), 1),
        (MemoryType(0, 9), 1),
        (SwitchType(), True),
        (TextType("PATH"), ""),
    ],
)
def test_single_values_take_one_word(
    value_type: ValueType[Any], current: Any, arguments: list[str]
) -> None:
    with pytest.raises(ValueRefusedError, match="wrong number of arguments"):
        value_type.parse(arguments, current)


@given(st.integers(0, INT64_MAX))
def test_sizes_round_trip(size_bytes: int) -> None:
    check_round_trip(MemoryType(0, INT64_MAX), size_bytes)
    assert parse_memory(format_memory(size_bytes)) == size_bytes


@pytest.mark.parametrize(
    ("text", "size_bytes"),
    [
        ("100", 100),
        ("010", 10),
        ("1b", 1),
        ("1k", 1000),
        ("1kb", 1024),
        ("1M", 1000**2),
        ("1Mb", 1024**2),
        ("2g", 2 * 1000**3),
        ("2GB", 2 * 1024**3),
    ],
)
def test_sizes_have_redis_units(text: str, size_bytes: int) -> None:
    """Units are Redis': k, m and g count in thousands, kb, mb and gb in 1024s, in any case."""
    assert parse_memory(text) == size_bytes


@pytest.mark.parametrize("text", ["", "b", "-5", "1zb", "1.5mb", "10%", "1 mb", "9" * 30])
def test_sizes_of_another_form_are_refused(text: str) -> None:
    with pytest.raises(ValueRefusedError) as refused:
        parse_memory(text)
    assert str(refused.value) == "argument must be a memory value"


@given(st.integers(0, 0o777))
def test_octal_numbers_round_trip(mode: int) -> None:
    check_round_trip(OctalType(), mode)


def test_octal_numbers_are_bounded() -> None:
    with pytest.raises(ValueRefusedError, match="couldn't be parsed as an octal number"):
        OctalType().parse(["888"], 0)
    with pytest.raises(ValueRefusedError, match="between 0 and 777 inclusive"):
        OctalType().parse(["1777"], 0)


@given(st.booleans())
def test_switches_round_trip(value: bool) -> None:
    check_round_trip(SwitchType(), value)


def test_switches_take_two_words_in_any_case() -> None:
    assert SwitchType().parse(["YES"], False) is True
    with pytest.raises(ValueRefusedError, match="argument must be 'yes' or 'no'"):
        SwitchType().parse(["1"], False)


@given(st.sampled_from(AppendFsync))
def test_choices_round_trip(member: AppendFsync) -> None:
    check_round_trip(ChoiceType(AppendFsync), member)


def test_choices_list_their_words() -> None:
    choice = ChoiceType(AppendFsync)
    assert choice.parse(["ALWAYS"], AppendFsync.NO) is AppendFsync.ALWAYS
    with pytest.raises(ValueRefusedError) as refused:
        choice.parse(["sometimes"], AppendFsync.NO)
    expected = "argument(s) must be one of the following: everysec, always, no"
    assert str(refused.value) == expected


@given(st.text(st.characters(blacklist_characters="\0", blacklist_categories=["Cs"])))
def test_texts_round_trip(text: str) -> None:
    check_round_trip(TextType("PATH"), text)


def test_texts_hold_no_nul() -> None:
    with pytest.raises(ValueRefusedError):
        TextType("PATH").parse(["a\0b"], "")


@given(st.binary())
def test_secrets_keep_any_bytes(secret: bytes) -> None:
    secret_type = SecretType()
    assert secret_type.parse([secret_type.format(secret)], b"") == secret


ADDRESSES = st.one_of(
    st.ip_addresses().map(str),
    st.ip_addresses().map(lambda address: f"-{address}"),
    st.sampled_from(["*", "::*", "-::*", "localhost", "db-1.example.org"]),
)


@given(st.lists(ADDRESSES, max_size=16).map(tuple))
def test_addresses_round_trip(addresses: tuple[str, ...]) -> None:
    check_round_trip(AddressesType(), addresses)


@pytest.mark.parametrize("word", ["300.1.1.1", "1.2.3", "a b", "host_!", "-", "1:2"])
def test_impossible_addresses_are_refused(word: str) -> None:
    with pytest.raises(ValueRefusedError, match="Failed to bind to specified addresses"):
        AddressesType().parse([word], ())


def test_addresses_are_bounded() -> None:
    with pytest.raises(ValueRefusedError, match="Too many bind addresses specified"):
        AddressesType().parse(["127.0.0.1"] * 17, ())


@given(st.lists(st.integers(0, 64), min_size=1, max_size=16).map(tuple))
def test_lists_of_integers_round_trip(numbers: tuple[int, ...]) -> None:
    check_round_trip(IntegersType(0, 64, count_max=16), numbers)


def test_lists_of_integers_are_bounded() -> None:
    bits = IntegersType(0, 64, count_max=3)
    for arguments in ([], ["1"] * 4):
        with pytest.raises(ValueRefusedError, match="wrong number of arguments"):
            bits.parse(arguments, ())
    with pytest.raises(ValueRefusedError, match="between 0 and 64 inclusive"):
        bits.parse(["10", "65"], ())


def test_expectations_name_the_bounds() -> None:
    assert IntegerType(0, 65535).expectation() == "a whole number from 0 to 65535"
    assert "1kb to 1gb" in MemoryType(1024, 1 << 30).expectation()
    assert "at least 1mb" in MemoryType(1 << 20, INT64_MAX).expectation()
    assert "everysec, always, no" in ChoiceType(AppendFsync).expectation()
    assert "0 to 777" in OctalType().expectation()


HOSTS = st.from_regex(r"[a-z][a-z0-9.-]{0,20}(:[1-9][0-9]{0,3})?", fullmatch=True)


@given(st.lists(HOSTS, unique=True, max_size=5).map(tuple))
def test_endpoints_round_trip(seeds: tuple[str, ...]) -> None:
    endpoints = EndpointsType()
    assert endpoints.parse(endpoints.format(seeds).split(" "), ()) == seeds
    value: tuple[str, ...] = ("before:1",)
    for line in endpoints.overriding_lines(seeds):
        value = endpoints.combine(value, endpoints.parse(line, value))
    assert value == seeds
    assert endpoints.parse(words_of_value(endpoints.toml(seeds)) or (), ()) == seeds


def test_lines_of_a_file_add_up_without_repeats() -> None:
    endpoints = EndpointsType()
    assert endpoints.combine(("a", "b"), ("b", "c")) == ("a", "b", "c")


@pytest.mark.parametrize("word", ["a:0", "a:65536", "a:x", ":7400", "[::1", "[::1]7400"])
def test_invalid_endpoints_are_refused(word: str) -> None:
    with pytest.raises(ValueRefusedError):
        EndpointsType().parse(["good:1", word], ())


def test_the_number_of_seeds_is_bounded() -> None:
    words = [f"node{number}" for number in range(SEEDS_MAX + 1)]
    assert len(EndpointsType().parse(words[1:], ())) == SEEDS_MAX
    with pytest.raises(ValueRefusedError):
        EndpointsType().parse(words, ())


@given(st.sets(st.sampled_from(sorted(ALL_ROLES, key=lambda role: role.value)), min_size=1))
def test_roles_round_trip(members: set[Role]) -> None:
    roles = RolesType()
    value = Role.NONE
    for member in members:
        value |= member
    assert roles.parse(roles.format(value).split(" "), ALL_ROLES) is value
    assert roles.parse([",".join(roles.format(value).upper().split())], ALL_ROLES) is value


@pytest.mark.parametrize("words", [["leader"], [""], [","], ["storage", "x"]])
def test_a_node_has_at_least_one_known_role(words: list[str]) -> None:
    with pytest.raises(ValueRefusedError):
        RolesType().parse(words, ALL_ROLES)


@given(st.integers(1, 1_000_000).map(lambda thousandths: thousandths / 1000))
def test_decimals_round_trip(number: float) -> None:
    decimal = DecimalType(0.001, 1000.0)
    assert decimal.parse([decimal.format(number)], 1.0) == number
    assert "e" not in decimal.format(number)
    (assignment,) = parse_toml(f"x = {decimal.toml(number)}", "f")
    assert decimal.parse(assignment.arguments, 1.0) == number


@pytest.mark.parametrize("text", ["0", "1000.1", "-1", "1e3", "nan", "inf", "", "1.", ".5", "1,5"])
def test_wrong_decimals_are_refused(text: str) -> None:
    with pytest.raises(ValueRefusedError):
        DecimalType(0.001, 1000.0).parse([text], 1.0)


@pytest.mark.parametrize("text", ["a b", "a\tb", "é", "x" * 65, "a\0"])
def test_names_are_short_and_plain(text: str) -> None:
    assert NameType("NAME").parse(["x" * 64], "") == "x" * 64
    with pytest.raises(ValueRefusedError):
        NameType("NAME").parse([text], "")


@pytest.mark.parametrize("text", ["", "10.0.0.1", "::1", "fe80::1%eth0.5", "db1.example.org"])
def test_addresses_are_taken_as_they_are(text: str) -> None:
    assert AddressType("ADDRESS").parse([text], "") == text


@pytest.mark.parametrize("text", ["10.0.0.1:7400", "[::1]", "a b", "é"])
def test_an_address_has_no_port(text: str) -> None:
    with pytest.raises(ValueRefusedError):
        AddressType("ADDRESS").parse([text], "")


@pytest.mark.parametrize(
    "text", ["x." * 127 + "xx", "::1%" + "x." * 125 + "xx", "::1%\udcff", "::1%a\r\nb"]
)
def test_an_address_fits_in_the_cluster_map_and_on_a_line(text: str) -> None:
    longest = Endpoint(AddressType("ADDRESS").parse(["x." * 127 + "x"], ""), 1)
    assert decode(encode(longest), Endpoint) == longest
    with pytest.raises(ValueRefusedError):
        AddressType("ADDRESS").parse([text], "")
    with pytest.raises(ValueRefusedError):
        AddressesType().parse([text], ())


SAVE_POINTS = st.builds(SavePoint, st.integers(1, 10**9), st.integers(0, 10**9))
LIMITS = st.builds(
    BufferLimit, st.integers(0, INT64_MAX), st.integers(0, INT64_MAX), st.integers(0, 10**6)
)
NO_LIMIT = BufferLimit(0, 0, 0)
DEFAULT_LIMITS = BufferLimits(NO_LIMIT, NO_LIMIT, NO_LIMIT)


@given(st.lists(SAVE_POINTS, max_size=5).map(tuple))
def test_save_points_round_trip(points: tuple[SavePoint, ...]) -> None:
    save = SavePointsType()
    assert save.parse(save.format(points).split(" "), ()) == points
    parsed: tuple[SavePoint, ...] = ()
    for line in save.lines(points):
        parsed = save.combine(parsed, save.parse(line, ()))
    assert parsed == points
    assert save.parse(words_of_value(save.toml(points)) or (), ()) == points


def test_an_empty_save_line_clears_the_earlier_ones() -> None:
    save = SavePointsType()
    earlier = (SavePoint(900, 1),)
    assert save.combine(earlier, save.parse([""], ())) == ()
    later = (SavePoint(60, 5),)
    merged: tuple[SavePoint, ...] = earlier
    for line in save.overriding_lines(later):
        merged = save.combine(merged, save.parse(line, ()))
    assert merged == later


@pytest.mark.parametrize("text", ["900", "900 1 300", "0 1", "900 a", "900 -1", "900  1", "a"])
def test_wrong_save_points_are_refused(text: str) -> None:
    with pytest.raises(ValueRefusedError) as refused:
        SavePointsType().parse(text.split(" "), ())
    assert str(refused.value) == "Invalid save parameters"


@given(
    st.builds(BufferLimits, LIMITS, LIMITS, LIMITS),
    st.builds(BufferLimits, LIMITS, LIMITS, LIMITS),
)
def test_buffer_limits_round_trip(limits: BufferLimits, other: BufferLimits) -> None:
    buffer = BufferLimitsType()
    assert buffer.parse(buffer.format(limits).split(" "), other) == limits
    current = other
    for line in buffer.lines(limits):
        current = buffer.parse(line, current)
    assert current == limits
    assert buffer.parse(words_of_value(buffer.toml(limits)) or (), other) == limits


def test_buffer_limits_of_other_classes_stay() -> None:
    buffer = BufferLimitsType()
    words = ["normal", "1mb", "2k", "3", "slave", "1", "1", "1"]
    changed = buffer.parse(words, DEFAULT_LIMITS)
    assert changed.pubsub == DEFAULT_LIMITS.pubsub
    assert buffer.format(changed) == "normal 1048576 2000 3 slave 1 1 1 pubsub 0 0 0"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "Wrong number of arguments in buffer limit configuration."),
        ("normal 1 2", "Wrong number of arguments in buffer limit configuration."),
        ("foo 1 2 3", "Invalid client class specified in buffer limit configuration."),
        (
            "normal 1xb 2k 3",
            "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
        ),
        (
            "normal 1 2k -3",
            "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
        ),
    ],
)
def test_wrong_buffer_limits_are_refused(text: str, reason: str) -> None:
    with pytest.raises(ValueRefusedError) as refused:
        BufferLimitsType().parse(text.split(" "), DEFAULT_LIMITS)
    assert str(refused.value) == reason


@given(st.integers(0, 2**15 - 1).map(lambda bits: KeyspaceEvents(bits & ~(1 << 12))))
def test_keyspace_events_round_trip_in_files(events: KeyspaceEvents) -> None:
    event_type = KeyspaceEventsType()
    assert event_type.parse(event_type.lines(events)[0], KeyspaceEvents(0)) == events
    assert event_type.parse([str(event_type.toml(events))], KeyspaceEvents(0)) == events


@pytest.mark.parametrize(
    ("text", "answer"),
    [
        ("", ""),
        ("KEA", "AKE"),
        ("AKExm", "AKEm"),
        ("Kn", "nK"),
        ("tlshz$xedKg", "AK"),
        ("KgnE", "gnKE"),
        ("KExgm", "gxKEm"),
        ("An", "A"),
        ("KEd", "dKE"),
    ],
)
def test_keyspace_events_are_answered_as_by_redis(text: str, answer: str) -> None:
    event_type = KeyspaceEventsType()
    assert event_type.format(event_type.parse([text], KeyspaceEvents(0))) == answer


def test_unknown_event_letters_are_refused() -> None:
    with pytest.raises(ValueRefusedError) as refused:
        KeyspaceEventsType().parse(["xyz"], KeyspaceEvents(0))
    expected = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."
    assert str(refused.value) == expected


@given(
    st.lists(st.builds(CommandRename, st.binary(min_size=1), st.binary()), unique=True).map(tuple)
)
def test_renames_round_trip(renames: tuple[CommandRename, ...]) -> None:
    rename_type = CommandRenamesType()
    parsed: tuple[CommandRename, ...] = ()
    for line in rename_type.lines(renames):
        parsed = rename_type.combine(parsed, rename_type.parse(line, ()))
    assert parsed == renames


def test_renames_need_both_names() -> None:
    rename_type = CommandRenamesType()
    assert rename_type.parse(["DEBUG", ""], ()) == (CommandRename(b"DEBUG", b""),)
    for arguments in ([], ["GET"], ["", "X"]):
        with pytest.raises(ValueRefusedError):
            rename_type.parse(arguments, ())
