"""The rows of the table in `parameters.py` for search indexes."""

# The rows are laid out by hand, like lines of a table.
# fmt: off

import attrs

from meridian_resp.config.parameter import Section, integer
from meridian_resp.config.process_parameters import ProcessParameters
from meridian_resp.config.values import INT32_MAX


@attrs.define(eq=False, kw_only=True)
class SearchParameters(ProcessParameters):
    search_memory_mb: int = integer("search-memory-mb", 512, 1, 1 << 20, Section.SEARCH,
        "Memory for all search indexes. Beyond it, queries of the largest one fail.", unit="MB")
    search_timeout_ms: int = integer("search-timeout", 0, 0, INT32_MAX, Section.SEARCH,
        "TIMEOUT of FT.SEARCH and FT.AGGREGATE if they have none. 0 means no limit.", unit="ms")
    search_default_dialect: int = integer("search-default-dialect", 1, 1, 4, Section.SEARCH,
        "DIALECT of FT.SEARCH and FT.AGGREGATE if they have none.")
