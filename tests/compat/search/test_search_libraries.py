"""RedisVL, LangGraph and redis-om, unmodified: on a lone node, and through the proxy port of a cluster."""

import operator
from typing import Annotated, TypedDict

import numpy as np
import pytest
import redis
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, SchemaDetector
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.index import SearchIndex
from redisvl.query import (
    AggregateHybridQuery,
    CountQuery,
    FilterQuery,
    HybridQuery,
    TextQuery,
    VectorQuery,
    VectorRangeQuery,
)
from redisvl.query.filter import Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer

import harness
import moments


@pytest.fixture(params=["lone", "proxy"])
def url(request, lone, proxy_trio):
    moments.proxy(proxy_trio.nodes[0]).flushall()
    redis.Redis(harness.HOST, lone.port).flushall()
    return f"redis://{harness.HOST}:{lone.port if request.param == 'lone' else proxy_trio.nodes[1].proxy_port}"


def embed(text, **_):
    """Texts with the same letters are near each other."""
    return [float(text.lower().count(letter)) for letter in "abcdefghijklmnopqrstuvwxyz"]


@pytest.mark.parametrize("storage", ["hash", "json"])
def test_redisvl_indexes_and_queries(url, storage):
    vector = {"dims": 2, "algorithm": "hnsw", "distance_metric": "cosine", "datatype": "float32"}
    fields = [
        {"name": "user", "type": "tag"},
        {"name": "job", "type": "text"},
        {"name": "age", "type": "numeric", "attrs": {"sortable": True}},
        {"name": "v", "type": "vector", "attrs": vector},
    ]
    schema = {"index": {"name": "people", "prefix": "person", "storage_type": storage}, "fields": fields}
    index = SearchIndex.from_dict(schema, redis_url=url)
    index.create(overwrite=True, drop=True)
    encode = list if storage == "json" else lambda values: np.array(values, np.float32).tobytes()
    people = [
        ("a-1", "software engineer", 30, [1, 0]),
        ("b", "doctor", 40, [1, 1]),
        ("c", "engineering manager", 50, [0, 1]),
    ]
    index.load(
        [{"user": user, "job": job, "age": age, "v": encode(v)} for user, job, age, v in people], id_field="user"
    )

    def users(query):
        return [row["user"] for row in index.query(query)]

    assert users(VectorQuery([1, 0.1], "v", ["user"], num_results=2)) == ["a-1", "b"]
    assert users(VectorQuery([1, 0], "v", ["user"], (Num("age") > 35) & (Tag("user") != "b"))) == ["c"]
    assert users(FilterQuery(Text("job") % "%docter%", ["user"])) == ["b"]
    for options in {}, {"combination_method": "LINEAR", "vector_search_method": "KNN", "yield_text_score_as": "text"}:
        query = HybridQuery("manager", "job", [0, 1], "v", return_fields=["user"], stopwords=None, **options)
        assert users(query)[0] == "c" and len(users(query)) == 3
    assert users(VectorRangeQuery([0, 1], "v", ["user"], distance_threshold=0.5)) == ["c", "b"]
    assert users(FilterQuery((Text("job") % "engin*") | (Tag("user") == "a-1"), ["user"], sort_by="age")) == [
        "a-1",
        "c",
    ]
    assert users(TextQuery("a doctor", "job", return_fields=["user"], stopwords=None)) == ["b"]
    assert users(AggregateHybridQuery("doctor", "job", [1, 1], "v", return_fields=["user"], stopwords=None))[0] == "b"
    assert index.query(CountQuery(Num("age") <= 40)) == 2 and index.info()["num_docs"] == 3
    assert SearchIndex.from_existing("people", redis_url=url).schema.field_names == index.schema.field_names
    index.update_by_filter(Num("age") > 35, {"job": "retired"})
    assert index.query(CountQuery(Text("job") == "retired")) == 2
    index.delete(drop=True)
    assert not index.exists() and index.client.dbsize() == 0


def test_redisvl_semantic_cache(url):
    def open_cache():
        fields = [{"name": "team", "type": "tag"}]
        return SemanticCache("answers", 0.05, 60, CustomVectorizer(embed), fields, redis_url=url)

    cache = open_cache()
    cache.store("What is the capital of France?", "Paris", filters={"team": "one"})
    cache.store("Why do zebras buzz?", "They do not.", filters={"team": "one"})
    assert [hit["response"] for hit in open_cache().check("what's the capital of France")] == ["Paris"]
    assert cache.check("What is the capital of France?", filter_expression=Tag("team") == "two") == []
    cache.clear()
    assert cache.check("What is the capital of France?") == []


def test_langgraph_checkpoints_and_store(url):
    class State(TypedDict):
        said: Annotated[list, operator.add]

    builder = StateGraph(State).add_node("count", lambda state: {"said": [len(state["said"])]}).add_edge(START, "count")
    thread = {"configurable": {"thread_id": "thread-1"}}
    for word, expected in [("a", ["a", 1]), ("b", ["a", 1, "b", 3])]:
        with RedisSaver.from_conn_string(url) as saver:
            saver.setup()
            assert builder.compile(checkpointer=saver).invoke({"said": [word]}, thread) == {"said": expected}
    with RedisSaver.from_conn_string(url) as saver:
        saver.setup()
        history = builder.compile(checkpointer=saver).get_state_history(thread)
        assert [state.metadata["step"] for state in history] == [4, 3, 2, 1, 0, -1]
        assert len(list(saver.list(thread, filter={"source": "input"}))) == 2
        saver.delete_thread("thread-1")
        assert saver.get_tuple(thread) is None

    index = {"dims": 26, "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}
    with RedisStore.from_conn_string(url, index=index) as store:
        store.setup()
        for name, text in ("food", "likes pizza"), ("work", "codes in Rust"):
            store.put(("users", "zoe"), name, {"text": text})
        assert store.get(("users", "zoe"), "food").value == {"text": "likes pizza"}
        assert [item.key for item in store.search(("users", "zoe"), query="pizzas", limit=1)] == ["food"]
        assert store.list_namespaces() == [("users", "zoe")]
        store.delete(("users", "zoe"), "food")
        assert [item.key for item in store.search(("users",))] == ["work"]


def test_redis_om_models(url):
    connection = redis.Redis.from_url(url, decode_responses=True)

    class Address(EmbeddedJsonModel, index=True):
        city: str = Field(index=True)

        class Meta:
            database, embedded = connection, True

    class Customer(JsonModel, index=True):
        email: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        bio: str = Field(index=True, full_text_search=True)
        skills: list[str] = Field(index=True)
        address: Address

        class Meta:
            database = connection

    class Part(HashModel, index=True):
        name: str = Field(index=True)
        price: float = Field(index=True, sortable=True)

        class Meta:
            database = connection

    SchemaDetector(conn=connection).run()
    for name, age, bio, city in ("ann", 30, "runs marathons", "New York"), ("bob", 40, "paints", "Oslo"):
        Customer(
            email=f"{name}@example.com", age=age, bio=bio, skills=[name, "rust"], address=Address(city=city)
        ).save()

    def ages(*conditions):
        return [one.age for one in Customer.find(*conditions).sort_by("-age").all()]

    assert ages() == ages(Customer.skills << ["rust"]) == ages(Customer.email.endswith("example.com")) == [40, 30]
    assert ages(Customer.email == "ann@example.com") == ages(Customer.bio % "running") == [30]
    assert (
        ages((Customer.age > 35) | (Customer.address.city == "Paris"))
        == ages(~(Customer.address.city == "New York"))
        == [40]
    )
    for number in range(25):
        Part(name=f"part {number}", price=number / 2).save()
    assert Part.find(Part.price >= 5).count() == 15 and Part.find(Part.name == "part 3").first().price == 1.5
    assert [part.price for part in Part.find().sort_by("price").page(offset=10, limit=2)] == [5, 5.5]
    Part.find(Part.price < 10).delete()
    assert len(Part.find().all()) == 5
