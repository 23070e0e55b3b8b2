"""The JSON commands of redis-py and node-redis, and the JsonModel of redis-om."""

import os
import shutil
import subprocess
from collections.abc import Callable

import pytest
import redis

from compat_tests.applications.test_node import MODULES, PROGRAM

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(url: str, protocol: int) -> None:
    with redis.Redis.from_url(url, protocol=protocol, decode_responses=True) as client:
        documents, user = client.json(), {"name": "Zoë", "id": 2**64 - 1, "scores": [1, 2.5]}
        assert documents.set("user", "$", user)
        assert documents.get("user") == user
        assert documents.numincrby("user", "$.scores[?(@ > 2)]", 1) == [3.5]
        assert documents.strappend("user", "!", "$.name") == [5]
        assert documents.mget(["user", "none"], ".name") == ["Zoë!", None]
        pipeline = documents.pipeline()
        pipeline.arrappend("user", "$.scores", {"a": None}).get("user", "$..a").delete("user")
        assert pipeline.execute() == [[3], [None], 1]


def test_node_redis(url: str) -> None:
    node = shutil.which("node")
    if node is None or not (MODULES / "redis").is_dir():
        pytest.skip("the packages of compat_tests/node/package.json are not installed")
    command = [node, PROGRAM.with_name("documents.js"), url]
    environment = {**os.environ, "NODE_PATH": str(MODULES)}
    assert subprocess.check_output(command, env=environment, timeout=30) == b"done\n"


def test_json_model(url: str, failover: Callable[[], None]) -> None:
    redis_om = pytest.importorskip("redis_om")
    connection = redis.Redis.from_url(url, decode_responses=True)

    class Address(redis_om.EmbeddedJsonModel):
        city: str

        class Meta:
            database = connection

    class Person(redis_om.JsonModel, index=True):
        name: str
        addresses: list[Address]

        class Meta:
            database = connection

    Person.model_rebuild()  # resolves the name of the local class Address
    person = Person(name="Ada", addresses=[Address(city="London")]).save()
    failover()
    person.update(name="Ada King")
    found = Person.get(person.pk)
    assert (found.name, found.addresses[0].city) == ("Ada King", "London")
    assert list(Person.all_pks()) == [person.pk]
    Person.delete(person.pk)
    with pytest.raises(redis_om.NotFoundError):
        Person.get(person.pk)
