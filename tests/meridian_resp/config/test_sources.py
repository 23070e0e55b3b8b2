"""Reading configuration files."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.config.errors import StartError
from meridian_resp.config.sources import (
    Assignment,
    Origin,
    Sources,
    UnbalancedQuotesError,
    parse_redis_conf,
    parse_toml,
    quote,
    split_words,
    words_of_value,
)

WORDS = st.binary().map(lambda octets: octets.decode("utf-8", "surrogateescape"))


@given(st.lists(WORDS))
def test_quoted_words_are_split_again(words: list[str]) -> None:
    assert split_words(" ".join(map(quote, words))) == words


@given(WORDS)
def test_quoted_words_stay_in_one_line(word: str) -> None:
    assert quote(word).isascii()
    assert quote(word).isprintable()


@pytest.mark.parametrize("word", ["127.0.0.1", "-2", "*", "$2a", "64mb", "a=b"])
def test_plain_words_are_not_quoted(word: str) -> None:
    assert quote(word) == word


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("", []),
        ("  port   7401\t", ["port", "7401"]),
        (r'requirepass "a b\x41\n\"q"', ["requirepass", 'a bA\n"q']),
        (r"requirepass 'it\'s \n'", ["requirepass", r"it's \n"]),
        ('save ""', ["save", ""]),
        ("x ''", ["x", ""]),
        (r'x "\xff\q\xzz"', ["x", "\udcffqxzz"]),
        ('a"b c"', ["ab c"]),
    ],
)
def test_lines_are_split_as_by_redis(line: str, words: list[str]) -> None:
    assert split_words(line) == words


@pytest.mark.parametrize("line", ['hz "10', "hz '10", 'hz "10"x', "hz '10'x", 'hz "10\\"'])
def test_unbalanced_quotes_are_refused(line: str) -> None:
    with pytest.raises(UnbalancedQuotesError):
        split_words(line)


@given(st.text())
def test_any_line_is_split_or_refused(line: str) -> None:
    try:
        words = split_words(line)
    except UnbalancedQuotesError:
        return
    assert split_words(" ".join(map(quote, words))) == words


TEXT = """\
# a comment
port 7000

  HZ   20\t
save 900 1\r
requirepass "a # b"
"""


def test_assignments_have_file_and_line() -> None:
    found = parse_redis_conf(TEXT, "redis.conf")
    assert [(it.name, it.arguments, it.provenance.place) for it in found] == [
        ("port", ("7000",), "redis.conf line 2"),
        ("HZ", ("20",), "redis.conf line 4"),
        ("save", ("900", "1"), "redis.conf line 5"),
        ("requirepass", ("a # b",), "redis.conf line 6"),
    ]
    assert {it.provenance.origin for it in found} == {Origin.FILE}


def read_redis_conf(path: Path) -> list[Assignment]:
    sources = Sources()
    sources.add_redis_conf(path)
    return sources.assignments


def test_included_files_are_read_where_they_stand(tmp_path: Path) -> None:
    (tmp_path / "b.conf").write_text("hz 2\n")
    (tmp_path / "a.conf").write_text("hz 1\n")
    main = tmp_path / "main.conf"
    main.write_text(f"hz 0\ninclude {tmp_path}/[ab].conf\nhz 3\ninclude {tmp_path}/none*.conf\n")
    assert [it.arguments[0] for it in read_redis_conf(main)] == ["0", "1", "2", "3"]


def test_files_that_include_themselves_are_refused(tmp_path: Path) -> None:
    main = tmp_path / "main.conf"
    main.write_text(f"include {main}\n")
    with pytest.raises(StartError, match="include each other"):
        read_redis_conf(main)


def test_missing_files_are_named(tmp_path: Path) -> None:
    with pytest.raises(StartError, match=r"cannot read .*nothing\.conf"):
        read_redis_conf(tmp_path / "nothing.conf")
    main = tmp_path / "main.conf"
    main.write_text("include /none/x\n")
    with pytest.raises(StartError, match=r"main.conf line 1: cannot read the included file /none"):
        read_redis_conf(main)


def test_unbalanced_quotes_are_named_with_their_line() -> None:
    with pytest.raises(StartError) as refused:
        parse_redis_conf('port 1\nrequirepass "secret\n', "x")
    assert str(refused.value) == "x line 2: unbalanced quotes in the value of requirepass"


def test_a_byte_order_mark_is_skipped(tmp_path: Path) -> None:
    file = tmp_path / "redis.conf"
    file.write_text("requirepass secret\n", encoding="utf-8-sig")
    assert read_redis_conf(file)[0].name == "requirepass"


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("requirepass a\n".encode("utf-16"), "is encoded in UTF-16: save it as UTF-8"),
        ("requirepass a\n".encode("utf-32"), "is encoded in UTF-32: save it as UTF-8"),
        ("requirepass a\n".encode("utf-16-be"), "line 1 contains a NUL byte"),
        (b"port 1\nrequirepass a\0b\n", "line 2 contains a NUL byte"),
        (b"port 1\nrequirepass caf\xe9\n", "line 2 is not UTF-8: save the file as UTF-8, or"),
        (b"# made on a Mac\rrequirepass a\r", "line 1 contains a carriage return"),
    ],
)
def test_other_encodings_are_refused(tmp_path: Path, content: bytes, reason: str) -> None:
    """Otherwise a password could be overlooked, or differ from the one that clients send."""
    file = tmp_path / "redis.conf"
    file.write_bytes(content)
    with pytest.raises(StartError, match=reason):
        read_redis_conf(file)


def test_comments_can_have_any_encoding(tmp_path: Path) -> None:
    file = tmp_path / "redis.conf"
    file.write_bytes(b'# caf\xe9\nrequirepass "caf\\xe9"\n')
    assert read_redis_conf(file)[0].arguments == ("caf\udce9",)


TOML = """\
port = 7000
compaction_throughput_mb = 50
protected_mode = false
dir = "/var/lib/my data"
bind = ["127.0.0.1", "::1"]
save = ["900 1", "300 10"]
bloom_bits_per_level = [10, 14]
"""


def test_keys_become_assignments() -> None:
    """Keys have underscores; a text is one word, the texts of a list are split."""
    assert {it.name: it.arguments for it in parse_toml(TOML, "x")} == {
        "port": ("7000",),
        "compaction-throughput-mb": ("50",),
        "protected-mode": ("no",),
        "dir": ("/var/lib/my data",),
        "bind": ("127.0.0.1", "::1"),
        "save": ("900", "1", "300", "10"),
        "bloom-bits-per-level": ("10", "14"),
    }


@pytest.mark.parametrize(
    "text", ["[section]\nport = 1\n", "port = 2026-01-01\n", "bind = [[1]]\n", 'bind = ["\\""]']
)
def test_values_without_meaning_are_refused(text: str) -> None:
    with pytest.raises(StartError, match="must be a number, a text, true, false or a list"):
        parse_toml(text, "x")


@pytest.mark.parametrize("text", ["port 7401", "port = ", "port = 1\nport = 2", "\udcff"])
def test_other_texts_are_refused(text: str) -> None:
    with pytest.raises(StartError, match="x is not a TOML file"):
        parse_toml(text, "x")


def test_empty_lists_and_texts_are_an_empty_word() -> None:
    assert words_of_value([]) == words_of_value("") == words_of_value([""]) == ("",)
