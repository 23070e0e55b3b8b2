"""Declares the FT commands. operations.py implements them."""

from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome

#: `since` is the version of Redis that includes RediSearch.
_command: Final = partial(command, group=Group.SEARCH, since="8.0.0", categories=["@search"])
_change: Final = partial(_command, complexity="O(N) where N is the size of all definitions")
_query: Final = partial(
    _command, arity=-3, flags=Flag.READONLY | Flag.LONG,
    complexity="O(N) where N is the number of documents that have the rarest required term, or of"
    " all documents; other clients are served at the same time.",
    arguments=[
        Argument("index"), Argument("query"), Argument("option", optional=True, multiple=True)
    ],
)  # fmt: skip
_GROWTH: Final = Flag.WRITE | Flag.DENYOOM
_INDEX: Final = Argument("index")
_ALIAS: Final = Argument("alias")


@_change(
    "FT.CREATE", arity=-4, flags=_GROWTH, summary="Creates an index of hashes or JSON documents.",
    arguments=[
        _INDEX, Argument("option", optional=True, multiple=True),
        Argument("field", token="SCHEMA", multiple=True),
    ],
)  # fmt: skip
def create(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.create", arguments)


@_change(
    "FT.ALTER", arity=-6, flags=_GROWTH, summary="Adds attributes to an index.",
    arguments=[
        _INDEX, Argument("schema", "pure-token", "SCHEMA"),
        Argument("field", token="ADD", multiple=True),
    ],
)  # fmt: skip
def alter(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.alter", arguments)


@_command(
    "FT.DROPINDEX", arity=-2, flags=Flag.WRITE,
    summary="Deletes an index, and with DD its documents.",
    complexity="O(1); with DD, O(N) where N is the number of documents",
    arguments=[_INDEX, Argument("dd", "pure-token", "DD", optional=True)],
)  # fmt: skip
def dropindex(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.dropindex", arguments)


@_change(
    "FT.ALIASADD", arity=3, flags=_GROWTH, summary="Gives an index another name.",
    arguments=[_ALIAS, _INDEX],
)  # fmt: skip
def aliasadd(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.aliasadd", arguments)


@_change(
    "FT.ALIASUPDATE", arity=3, flags=_GROWTH, summary="Adds an alias, or moves it to an index.",
    arguments=[_ALIAS, _INDEX],
)  # fmt: skip
def aliasupdate(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.aliasupdate", arguments)


@_change("FT.ALIASDEL", arity=2, flags=Flag.WRITE, summary="Deletes an alias.", arguments=[_ALIAS])
def aliasdel(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.aliasdel", arguments)


@_change(
    "FT.SYNUPDATE", arity=-4, flags=_GROWTH, summary="Adds words to a group of synonyms.",
    arguments=[_INDEX, Argument("synonym_group_id"), Argument("term", multiple=True)],
)  # fmt: skip
def synupdate(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.synupdate", arguments)


@_command(
    "FT.SYNDUMP", arity=2, flags=Flag.READONLY, summary="Returns all synonyms with their groups.",
    complexity="O(N) where N is the number of synonyms", arguments=[_INDEX],
)  # fmt: skip
def syndump(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.syndump", arguments)


@_command(
    "FT._LIST", arity=1, flags=Flag.READONLY, summary="Returns the names of all indexes.",
    complexity="O(N) where N is the number of indexes",
)  # fmt: skip
def list_indexes(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft._list", arguments)


@_command(
    "FT.INFO", arity=2, flags=Flag.READONLY, summary="Describes an index and its state.",
    complexity="O(N) where N is the number of attributes", arguments=[_INDEX],
)  # fmt: skip
def info(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.info", arguments)


@_command(
    "FT.TAGVALS", arity=3, flags=Flag.READONLY | Flag.LONG,
    summary="Returns the distinct tags of an attribute.",
    complexity="O(N) where N is the number of tags", arguments=[_INDEX, Argument("field_name")],
)  # fmt: skip
def tagvals(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.tagvals", arguments)


@_query("FT.SEARCH", summary="Returns the documents that match a query.")
def search(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.search", arguments)


@_query("FT.AGGREGATE", summary="Groups, transforms and sorts the documents that match a query.")
def aggregate(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.aggregate", arguments)


@_command(
    "FT.CURSOR", arity=-4, flags=Flag.READONLY,
    summary="Reads or deletes a cursor of FT.AGGREGATE.", complexity="O(COUNT)",
    arguments=[
        Argument("action", "oneof", arguments=(
            Argument("read", "pure-token", "READ"), Argument("del", "pure-token", "DEL"),
        )),
        _INDEX, Argument("cursor", "integer"),
        Argument("count", "integer", "COUNT", optional=True),
    ],
)  # fmt: skip
def cursor(context: Context, arguments: list[bytes]) -> Outcome:
    return context.server.search.execute("ft.cursor", arguments)
