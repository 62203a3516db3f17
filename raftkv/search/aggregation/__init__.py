"""The steps of FT.AGGREGATE, which work on rows and know nothing of indexes."""
