"""Random commands against a plain model, with restarts and copies through DUMP in between."""

import copy
import json
from typing import Any

import hiredis
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from tests.harness.simulated_server import SimulatedServer, request
from tests.meridian_resp.types.json.test_commands import Client

NAMES = st.sampled_from(["a", "b", "0", "é '\"\\"])
SCALARS = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(max_size=4)
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=8,
)
#: A name, an index, all children, or all descendants with a name.
STEPS = NAMES | st.integers(0, 2) | st.just(slice(None)) | st.tuples(NAMES)
PATHS = st.lists(STEPS | st.just(slice(None)), max_size=3)
Place = tuple[Any, ...]


def path_text(steps: list[Any]) -> str:
    def text(step: Any) -> str:
        if isinstance(step, tuple):
            return ".." + text(step[0])
        return "[*]" if isinstance(step, slice) else json.dumps([step], ensure_ascii=False)

    return "$" + "".join(map(text, steps))


def keys_of(value: Any) -> list[Any]:
    return list(range(len(value)) if type(value) is list else value if type(value) is dict else ())


def places_in(value: Any, steps: list[Any]) -> list[Place]:
    if not steps:
        return [()]
    step, *rest = steps
    if isinstance(step, tuple):
        return places_in(value, [*step, *rest]) + places_in(value, [slice(None), *steps])
    keys = [key for key in keys_of(value) if isinstance(step, slice) or key == step]
    return [(key, *place) for key in keys for place in places_in(value[key], rest)]


def merged(target: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return copy.deepcopy(patch)
    result = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        result[name] = merged(result.get(name), value)
    return {name: one for name, one in result.items() if patch.get(name, 0) is not None}


class Documents(RuleBasedStateMachine):
    """`self.root` is a list with the document, so each place has a container."""

    @initialize(values=st.lists(VALUES, min_size=1, max_size=3))
    def create(self, values: list[Any]) -> None:
        self.client, self.root = Client(), [values]
        self.call("SET", [], json.dumps(values))

    def call(self, name: str, steps: list[Any], *arguments: Any) -> Any:
        return self.client.call(f"JSON.{name}", "k", path_text(steps), *arguments)

    def at(self, place: Place) -> Any:
        value = self.root
        for key in place:
            value = value[key]
        return value

    def places(self, steps: list[Any]) -> list[Place]:
        return [(0, *place) for place in places_in(self.root[0], steps)]

    def outermost(self, steps: list[Any]) -> list[Place]:
        places = dict.fromkeys(self.places(steps))
        return [one for one in places if not any(one[:n] in places for n in range(len(one)))]

    @invariant()
    def is_equal(self) -> None:
        # `repr` tells 1 from 1.0 and from True, and shows the order of members.
        assert repr(json.loads(self.client.ask("JSON.GET k"))) == repr(self.root[0])

    @rule(steps=PATHS)
    def get(self, steps: list[Any]) -> None:
        values = [self.at(place) for place in self.places(steps)]
        assert repr(json.loads(self.call("GET", steps))) == repr(values)
        text = self.call("GET", steps, "INDENT", " ", "NEWLINE", "\n", "SPACE", " ")
        assert repr(json.loads(text)) == repr(values)
        assert text.count("\n") == json.dumps(values, indent=1).count("\n")

    @rule(steps=PATHS, value=VALUES)
    def replace(self, steps: list[Any], value: Any) -> None:
        places = self.outermost(steps)
        assert self.call("SET", steps, json.dumps(value), "XX") == ("OK" if places else None)
        for place in places:
            self.at(place[:-1])[place[-1]] = copy.deepcopy(value)

    @rule(name=NAMES, value=VALUES)
    def add(self, name: str, value: Any) -> None:
        is_added = type(self.root[0]) is dict and name not in self.root[0]
        assert self.call("SET", [name], json.dumps(value), "NX") == ("OK" if is_added else None)
        if is_added:
            self.root[0][name] = copy.deepcopy(value)

    @rule(depth=st.integers(0, 2), patch=VALUES)
    def merge(self, depth: int, patch: Any) -> None:
        steps = [slice(None)] * depth
        places = self.places(steps)
        assert (self.call("MERGE", steps, json.dumps(patch)) == "OK") == bool(places)
        for place in places:
            self.at(place[:-1])[place[-1]] = merged(self.at(place), patch)

    @rule(steps=PATHS)
    def delete(self, steps: list[Any]) -> None:
        places = self.outermost(steps)
        assert self.call("DEL", steps) == len(places)
        for place in sorted(places, reverse=True):
            del self.at(place[:-1])[place[-1]]
        if places and not (self.root and self.root[0]):
            self.root = [{"a": [1, {"a": 2.5}], "b": ["s", [True]]}]
            assert self.call("SET", [], json.dumps(self.root[0]), "NX") == "OK"

    @rule(steps=PATHS, number=st.integers(-(2**63), 2**63) | st.floats(-1e9, 1e9))
    def increment(self, steps: list[Any], number: float) -> None:
        before, results = copy.deepcopy(self.root), []
        for place in self.places(steps):
            is_number = type(self.at(place)) in (int, float)
            if is_number:
                self.at(place[:-1])[place[-1]] += number
            results.append(self.at(place) if is_number else None)
        reply = self.call("NUMINCRBY", steps, json.dumps(number))
        if any(type(one) is int and not -(2**63) <= one < 2**64 for one in results):
            assert reply == "ERR numeric overflow"
            self.root = before
        else:
            assert repr(json.loads(reply)) == repr(results)

    @rule(steps=PATHS, index=st.integers(-2, 2), value=VALUES)
    def insert(self, steps: list[Any], index: int, value: Any) -> None:
        before, results = copy.deepcopy(self.root), []
        reply = self.call("ARRINSERT", steps, index, json.dumps(value))
        for one in [self.at(place) for place in self.places(steps)]:
            if type(one) is list and abs(index) > len(one):
                assert reply == "ERR index out of bounds"
                self.root = before
                return
            if type(one) is list:
                one.insert(index, copy.deepcopy(value))
            results.append(len(one) if type(one) is list else None)
        assert reply == results

    @rule(steps=PATHS)
    def pop(self, steps: list[Any]) -> None:
        selected = [self.at(place) for place in self.places(steps)]
        popped = [[one.pop()] if type(one) is list and one else None for one in selected]
        assert [one and [json.loads(one)] for one in self.call("ARRPOP", steps)] == popped

    @rule()
    def dump_and_restart(self) -> None:
        reader, client = hiredis.Reader(), self.client
        reader.feed(client.server.ask(client.socket, request("DUMP", "k")))
        assert client.call("RESTORE", "k", 0, reader.gets(), "REPLACE") == "OK"
        self.client = Client(SimulatedServer(files=client.server.files.process_clone()).open())


TestDocuments = Documents.TestCase
TestDocuments.settings = settings(
    max_examples=settings.default.max_examples // 2, stateful_step_count=25, deadline=None
)
