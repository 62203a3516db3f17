"""The options and the query language of FT.SEARCH; docs/reference/search.md has the syntax."""
