"""The contents of an index, and searches in them. Imports numpy and the stemmer.

Each document has a *ordinal*: a small number that is reused. A set of documents is a *mask*, an
array with one boolean for each ordinal. Ordinals differ between nodes, so no result may depend on
them.
"""
