"""Writes the ledger that tests/support/chaos/move_ledger.py judges."""

import json
import time

from recording import record


def request(workload, operation, subject, call, *arguments, **options):
    """Make one call of a library, and record its reply or its error, and how long it took."""
    entry = {"operation": operation, "subject": subject, "start_s": time.monotonic()}
    try:
        entry["reply"] = call(*arguments, **options)
        return entry["reply"]
    except Exception as error:
        entry["error"] = type(error).__name__
        raise
    finally:
        entry["end_s"] = time.monotonic()
        record(f"ledger-{workload}", json.dumps(entry, default=str))
