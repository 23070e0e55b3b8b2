"""Libraries that need search indexes: redis-py, redis-om, RedisVL and LangGraph."""

import operator
from collections.abc import Callable
from typing import Annotated, Any, TypedDict

import pytest
import redis
from redis.commands.search import aggregation, field, reducers
from redis.commands.search.index_definition import IndexDefinition
from redis.commands.search.query import Query

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


def embed(text: str, **options: Any) -> list[float]:
    return [float(text.count(word)) + 0.01 for word in ("tea", "coffee", "cat")]


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(url: str, protocol: int) -> None:
    with redis.Redis.from_url(url, protocol=protocol, decode_responses=True) as client:
        index = client.ft("books")
        fields = [field.TextField("title"), field.TagField("kind"), field.NumericField("year")]
        index.create_index(fields, definition=IndexDefinition(prefix=["book:"]))
        client.hset("book:1", mapping={"title": "Running water", "kind": "novel", "year": 1907})
        client.hset("book:2", mapping={"title": "Logan's run", "kind": "novel", "year": 1967})
        found: Any = index.search(Query("run @year:[1950 $to]"), {"to": 2000})
        oldest = reducers.min("@year").alias("year")
        groups: Any = index.aggregate(aggregation.AggregateRequest().group_by("@kind", oldest))
        if protocol == 2:
            assert [(one.id, one.year) for one in found.docs] == [("book:2", "1967")]
            assert groups.rows == [["kind", "novel", "year", "1907"]]
        else:
            assert [one["id"] for one in found["results"]] == ["book:2"]
            assert groups["results"][0]["extra_attributes"] == {"kind": "novel", "year": "1907"}
        assert index.info()["num_docs"] == 2
        index.dropindex(delete_documents=True)
        assert client.dbsize() == 0


@pytest.mark.parametrize("base", ["HashModel", "JsonModel"])
def test_redis_om_finds(url: str, failover: Callable[[], None], base: str) -> None:
    redis_om = pytest.importorskip("redis_om")
    connection = redis.Redis.from_url(url, decode_responses=True)

    class Member(getattr(redis_om, base), index=True):
        email: str = redis_om.Field(index=True)
        age: int = redis_om.Field(index=True, sortable=True)
        about: str = redis_om.Field(index=True, full_text_search=True)

        class Meta:
            database = connection

    Member(email="ada@example.org", age=36, about="Writes programs").save()
    redis_om.Migrator(conn=connection).run()
    Member(email="alan@example.org", age=41, about="Breaks codes and runs").save()
    failover()
    assert Member.find(Member.email == "ada@example.org").first().age == 36
    assert [one.age for one in Member.find(Member.age > 30).sort_by("-age").all()] == [41, 36]
    assert Member.find((Member.about % "running") & ~(Member.age < 40)).count() == 1
    Member.find(Member.email << ["alan@example.org", "none"]).delete()
    assert Member.find().count() == 1


def test_redisvl(url: str, failover: Callable[[], None]) -> None:
    pytest.importorskip("redisvl")
    from redisvl.extensions.cache.llm import SemanticCache
    from redisvl.extensions.message_history import SemanticMessageHistory
    from redisvl.extensions.router import Route, SemanticRouter
    from redisvl.utils.vectorize import CustomVectorizer

    options = {"redis_url": url, "vectorizer": CustomVectorizer(embed)}
    SemanticCache("answers", **options).store("How is tea made?", "With water")
    history = SemanticMessageHistory("chat", **options)
    history.store("I like coffee", "Noted")
    history.store("I have a cat", "Nice")
    routes = [Route(name=name, references=[name]) for name in ("tea", "cat")]
    router = SemanticRouter("topics", routes, **options)
    failover()
    cache = SemanticCache("answers", **options)  # compares its schema with FT.INFO
    assert [hit["response"] for hit in cache.check("A recipe for tea")] == ["With water"]
    assert cache.check("A recipe for coffee") == []
    assert history.get_relevant("my cat", top_k=1, as_text=True) == ["I have a cat"]
    assert history.get_recent(top_k=2, as_text=True) == ["I have a cat", "Nice"]
    assert router("feed the cat").name == "cat"


def test_langgraph(url: str, failover: Callable[[], None]) -> None:
    pytest.importorskip("langgraph.checkpoint.redis")
    from langgraph.checkpoint.redis import RedisSaver
    from langgraph.graph import StateGraph
    from langgraph.store.redis import RedisStore

    builder = StateGraph(State)
    builder.add_sequence([(name, lambda _, name=name: {"steps": [name]}) for name in "ab"])
    builder.set_entry_point("a")
    # The hash tags are for a cluster, because the library uses transactions.
    prefixes = {"store_prefix": "{app}store", "vector_prefix": "{app}vectors"}
    thread: Any = {"configurable": {"thread_id": "{app}user-1"}}
    index: Any = {"dims": 3, "embed": lambda texts: [*map(embed, texts)], "fields": ["text"]}
    with (
        RedisSaver.from_conn_string(url) as saver,
        RedisStore.from_conn_string(url, index=index, **prefixes) as store,
    ):
        saver.setup()
        store.setup()
        graph = builder.compile(checkpointer=saver, interrupt_before=["b"])
        assert graph.invoke({"steps": []}, thread) == {"steps": ["a"]}
        store.put(("memories", "ada"), "drink", {"text": "likes tea"})
        store.put(("memories", "ada"), "pet", {"text": "has a cat"})
        failover()
        assert graph.invoke(None, thread) == {"steps": ["a", "b"]}
        assert [one.metadata["step"] for one in graph.get_state_history(thread)] == [2, 1, 0, -1]
        assert [one.key for one in store.search(("memories",), query="cat", limit=1)] == ["pet"]
        assert store.get(("memories", "ada"), "drink").value == {"text": "likes tea"}
        assert store.list_namespaces() == [("memories", "ada")]
        saver.delete_thread("{app}user-1")
        assert list(saver.list(thread)) == []
