"""Proposing, applying and answering writes."""
