"""Secondary indexes over hashes and JSON documents, with the FT commands; see docs/search.md.

| module | content |
| --- | --- |
| `schema`, `records`, `table` | a definition; the indexed values of a key; all records by term |
| `index` | keeps a table equal to the keys of a database |
| `syntax`, `query`, `vectors`, `snapshot` | parse a query; find and score the records that match |
| `requests`, `execution`, `excerpts`, `aggregation` | FT.SEARCH and FT.AGGREGATE |
| `indexes`, `operations` | all indexes of a node; what each command does with them |
"""

from typing import Final

#: Modules of this package that declare commands.
MODULES: Final = ("commands", "configuration")
