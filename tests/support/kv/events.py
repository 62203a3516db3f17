"""Makes a store record keyspace events."""

from raftkv.kv.state.local.event_queue import EventQueue
from raftkv.kv.state.system.settings import KEYSPACE_EVENTS, SettingValues


def record_events(store, flags, *, has_subscribers=True):
    """Put these `notify-keyspace-events` flags into force, without a log entry."""
    system = store._keyspace.system
    system.settings = {**system.settings, KEYSPACE_EVENTS: SettingValues(flags.encode())}
    store.event_queue = EventQueue(lambda: has_subscribers)
