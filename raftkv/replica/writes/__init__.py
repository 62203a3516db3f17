"""Proposes writes, and delivers their results. `replica.applier` applies them."""
