"""Search indexes, which each data node derives from its store. See docs/internals/search.md.

Nothing here changes the store or enters the log. `engine` is the entry point. numpy and the stemmer
are imported only by the package `contents`, which a node loads once it has an index.
"""
