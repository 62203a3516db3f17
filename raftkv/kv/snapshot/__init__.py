"""The contents of a snapshot: writing the state of a store, and loading it again."""
