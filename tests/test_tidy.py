"""Checks the rules of docs/STYLE.md. tests/tidy/exceptions.py lists the exceptions."""

from collections.abc import Callable, Iterable, Mapping
from graphlib import TopologicalSorter

from tests.tidy import exceptions, rules
from tests.tidy.sources import (
    PACKAGES,
    ROOT,
    Source,
    all_sources,
    product_sources,
    sources_of_tests,
)

Rule = Callable[[Source], list[str]]


def check(rule: Rule, sources: Iterable[Source], allowed: Mapping[str, str] | None = None) -> None:
    """The rule finds nothing outside the allowed files, and every allowed file needs it."""
    allowed = allowed or {}
    found = {source.path: rule(source) for source in sources}
    wrong = [finding for path in found if path not in allowed for finding in found[path]]
    assert wrong == [], "\n" + "\n".join(wrong)
    stale = [path for path in allowed if not found.get(path)]
    assert stale == [], f"no longer an exception, take it off the list: {stale}"


def test_functions_are_short() -> None:
    """At most 60 lines: a function fits on a screen, so its invariant can be seen at once."""
    check(rules.long_functions, all_sources())


def test_lines_are_short() -> None:
    """At most 99 characters: two files stand side by side in a review."""
    check(rules.long_lines, all_sources())


def test_modules_have_one_subject() -> None:
    """Above 600 lines, look for a second subject. The check leaves some room beyond that."""
    check(rules.long_modules, product_sources())


def test_imports_form_no_cycle() -> None:
    """Imports in functions and for the type checker count, too."""
    graph: dict[str, set[str]] = {source.module: set() for source in product_sources()}
    for source in product_sources():
        for _, name in source.imports():
            graph[source.module].add(name if name in graph else name.rpartition(".")[0])
    TopologicalSorter(graph).prepare()  # raises CycleError with the modules of a cycle


def test_modules_are_named_by_a_noun() -> None:
    """A module named utils or helpers has no subject and keeps growing."""
    check(rules.banned_module_name, product_sources())


def test_text_uses_standard_terms() -> None:
    texts = {source.path: source.text for source in all_sources()}
    for pattern in ("*.md", "docs/**/*.md", "tests/scenarios/*/*.txt"):
        texts |= {
            str(path.relative_to(ROOT)): path.read_text("utf-8") for path in ROOT.glob(pattern)
        }
    # These two list the words.
    assert rules.replaced_words("", texts.pop("docs/STYLE.md") + texts.pop("tests/tidy/rules.py"))
    assert [found for item in texts.items() for found in rules.replaced_words(*item)] == []


def test_no_callback_starts_as_a_placeholder() -> None:
    """Objects are complete when constructed: collaborators are arguments."""
    check(rules.placeholder_callbacks, product_sources())


def test_only_tools_print() -> None:
    """A server logs; print goes to wherever stdout happens to be, without level or time."""
    server = [
        source
        for source in product_sources()
        if source.top != "tools" and not source.path.endswith("/__main__.py")
    ]
    check(rules.prints, server)


def test_wall_clock_is_read_in_named_places() -> None:
    """The clock is an argument everywhere else, so that tests can simulate it."""
    check(rules.wall_clocks, product_sources(), exceptions.WALL_CLOCK)


def test_cores_are_pure() -> None:
    """A core without clock, randomness and I/O replays exactly from a seed."""
    check(rules.impure_imports, core_sources())


def test_list_of_cores_is_current() -> None:
    """Every name on the list of cores exists: a renamed core must not slip out of its rule."""
    missing = [name for name in exceptions.CORES if not (ROOT / name).exists()]
    assert missing == [], missing
    not_inside = [name for name in exceptions.NOT_CORES if not name.startswith(exceptions.CORES)]
    assert not_inside == [], not_inside


def test_tests_use_only_seeded_generators() -> None:
    check(rules.global_chance, sources_of_tests())


def test_tests_do_not_sleep() -> None:
    """A sleep is either too short (the test is flaky) or too long (the run is slow)."""
    check(rules.sleeps, sources_of_tests(), exceptions.SLEEPS)


def test_no_unfinished_work_is_marked_in_the_code() -> None:
    check(rules.open_work, all_sources())


def test_no_machine_paths() -> None:
    """The project runs anywhere: no path of one developer's machine is written into it."""
    check(rules.machine_paths, all_sources())


def test_silenced_checks_have_a_reason() -> None:
    """`type: ignore` and `noqa` hide errors; the reason behind them must be readable."""
    check(rules.silenced_without_reason, all_sources())


def test_nurseries_stay_with_their_function() -> None:
    """A nursery belongs to the function that opened it, so that a task's owner can be read."""
    check(rules.stored_nurseries, product_sources(), exceptions.STORED_NURSERY)


def test_public_signatures_are_typed() -> None:
    """No Any in a public signature: it switches the type checker off for every caller."""
    check(rules.untyped_public_names, product_sources())


def test_async_means_may_block() -> None:
    """Only functions that may block are async: an await is where other tasks run."""
    check(rules.async_without_await, product_sources(), exceptions.ASYNC_WITHOUT_AWAIT)


def test_no_mixins() -> None:
    """A mixin depends on attributes that it does not declare."""
    check(rules.several_bases, product_sources(), exceptions.SEVERAL_BASES)


def test_imports_point_downwards() -> None:
    check(rules.upward_imports, product_sources())


def test_compatibility_tests_are_a_black_box() -> None:
    """compat_tests would test our assumptions and not the wire if it imported our code."""
    check(rules.upward_imports, [s for s in sources_of_tests() if s.top == "compat_tests"])


def core_sources() -> list[Source]:
    return [
        source
        for source in product_sources()
        if source.path.startswith(exceptions.CORES) and source.path not in exceptions.NOT_CORES
    ]


def test_packages_are_the_known_ones() -> None:
    """A new top-level package must be entered in the layers, the types and this test."""
    found = {path.parent.name for path in ROOT.glob("*/__init__.py")} - {"tests", "compat_tests"}
    assert found <= set(PACKAGES)


def test_the_rules_see_product_and_tests() -> None:
    assert {"tests/test_tidy.py", "storage/store.py"} <= {source.path for source in all_sources()}
