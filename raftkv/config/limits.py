"""The [limits] section of `Config`, and the parser for per-user overrides."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, NamedTuple

from raftkv.config.defaults import READ_AHEAD_BYTES_MAX as READ_AHEAD_BYTES_MAX
from raftkv.config.units import parse_quantity
from raftkv.config.value_types import GIB, KIB, MIB, Number, Switch, UserOverrides


class QuotaLimits(NamedTuple):
    """Limits for one user or one client address; 0 means no limit.

    Each field corresponds to two settings, with the prefixes `user_` and `address_`.
    """

    clients_max: int = 0
    buffer_bytes_max: int = 0
    commands_per_second_max: int = 0
    input_bytes_per_second_max: int = 0
    output_bytes_per_second_max: int = 0


def parse_user_overrides(text: str) -> dict[str, dict[str, int]]:
    """Parse per-user overrides: `USER LIMIT=NUMBER ...; USER unlimited`.

    Returns:
        The overridden limits of each user, keyed by field name of `QuotaLimits`.

    Raises:
        ValueError: The text is malformed.
    """
    found: dict[str, dict[str, int]] = {}
    for part in filter(str.strip, text.split(";")):
        user, *items = part.split()
        if user in found:
            raise ValueError(f"user {user!r} is listed twice")
        found[user] = dict.fromkeys(QuotaLimits._fields, 0) if items == ["unlimited"] else {}
        for item in [] if items == ["unlimited"] else items or [""]:
            name, _, number = item.partition("=")
            if name not in QuotaLimits._fields:
                known = ", ".join(QuotaLimits._fields)
                raise ValueError(f"unknown limit {item!r} for user {user!r}; limits are {known}")
            try:
                value = parse_quantity(number, "bytes" if "bytes" in name else "")
            except ValueError:
                value = -1
            if not 0 <= value <= 1 << 50:
                raise ValueError(f"the value in {item!r} must be an integer from 0 to {1 << 50}")
            found[user][name] = value
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """[limits]: bounds on sizes and queues. Exceeding one causes an error or back-pressure."""

    clients_max: Annotated[
        int,
        Number(
            1,
            1_000_000,
            "connections",
            "Maximum number of client connections. Lowered if the process has too few file "
            "descriptors. One user that logs in can take nine tenths.",
        ),
    ] = 10_000
    key_bytes_max: Annotated[
        int,
        Number(1, 16 * MIB, "bytes", "Maximum key size. Delete longer keys before you lower it."),
    ] = 64 * KIB
    value_bytes_max: Annotated[int, Number(1, 512 * MIB, "bytes", "Maximum value size.")] = 32 * MIB
    consumer_name_bytes_max: Annotated[
        int,
        Number(
            64,
            512 * MIB,
            "bytes",
            "Maximum length of the name of a stream consumer or a new group. A snapshot repeats a "
            "consumer's name for each of its pending entries.",
        ),
    ] = KIB
    request_bytes_max: Annotated[
        int,
        Number(
            KIB,
            GIB,
            "bytes",
            "Maximum size of a request, including all arguments. Must fit the largest key and "
            "value.",
        ),
    ] = 40 * MIB
    request_arguments_max: Annotated[
        int,
        Number(
            16, 8_388_608, "arguments", "Maximum number of arguments in a request or a transaction."
        ),
    ] = 1_048_576
    transaction_commands_max: Annotated[
        int,
        Number(
            1,
            1_048_576,
            "commands",
            "Maximum number of commands in a transaction, which must also fit the request limits. "
            "If unset, it is at least `batch_commands_max`.",
        ),
    ] = 131_072
    command_memory_bytes_max: Annotated[
        int,
        Number(
            4 * MIB,
            1024 * GIB,
            "bytes",
            "How much memory a command, transaction or pipeline may add to the process before it "
            "fails with no effect. Lowered to half of what the machine, cgroup and `ulimit` leave "
            "free.",
        ),
    ] = 2 * GIB
    pipeline_commands_max: Annotated[
        int,
        Number(
            1,
            1_048_576,
            "commands",
            "Maximum number of pending commands per connection. Above it, the node stops reading "
            "from the connection.",
        ),
    ] = 1024
    read_ahead_bytes_max: Annotated[
        int,
        Number(
            0,
            16 * GIB,
            "bytes",
            "Maximum size of the requests kept for a client that sends a pipeline without reading "
            "its replies. A client that has more to send, and reads nothing for 30 s, is "
            "disconnected.",
        ),
    ] = READ_AHEAD_BYTES_MAX
    output_buffer_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            4 * GIB,
            "bytes",
            "Maximum size of a client's unread replies before it is disconnected. Must fit the "
            "largest value.",
        ),
    ] = 64 * MIB
    push_buffer_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            4 * GIB,
            "bytes",
            "Maximum size of a subscriber's unread messages before it is notified and "
            "disconnected. A single message may be larger.",
        ),
    ] = 8 * MIB
    maxmemory: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "Dataset size at which commands that can add data are rejected with `OOM`; 0 for no "
            "limit. The leader's value applies to all nodes, so set the same value on each.",
        ),
    ] = 0
    memory_guard: Annotated[
        bool,
        Switch(
            "Act as at `maxmemory` when the leader, or so many voters that no quorum would remain, "
            "are near the memory limit of their machine, cgroup or `ulimit`. Set the same value on "
            "each node."
        ),
    ] = True
    maxmemory_clients: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "Maximum memory for incomplete or waiting requests and unread replies of all clients. "
            "Above it, the user that holds the most loses its largest clients; 0 for no limit. "
            "Capped at a quarter of the memory available to the process.",
        ),
    ] = 1 * GIB
    blocked_keys_max: Annotated[
        int,
        Number(
            1,
            16_777_216,
            "keys",
            "Maximum total number of keys that clients block on at the leader. One user can take "
            "nine tenths. Above that, a blocking pop that would have to wait is rejected.",
        ),
    ] = 100_000
    idle_seconds_max: Annotated[
        int,
        Number(0, 31_536_000, "s", "Idle time after which a client is disconnected; 0 for never."),
    ] = 0
    address_clients_max: Annotated[
        int,
        Number(
            0,
            1_000_000,
            "connections",
            "Maximum number of connections per client address; 0 for no limit. Clients behind a "
            "proxy or NAT share one address.",
        ),
    ] = 0
    address_commands_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "1/s",
            "Maximum command rate per client address; 0 for no limit. Excess requests are "
            "delayed, and rejected once the backlog reaches one second.",
        ),
    ] = 0
    address_input_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "Maximum input rate per client address, enforced like the command rate; 0 for no "
            "limit.",
        ),
    ] = 0
    address_output_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "Maximum output rate per client address, enforced by delaying later requests; 0 for "
            "no limit. Messages to subscribers count, but are never delayed.",
        ),
    ] = 0
    address_buffer_bytes_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "Maximum memory for incomplete requests and unread replies per client address. Above "
            "it, the clients that use the most are disconnected; 0 for no limit.",
        ),
    ] = 0
    user_clients_max: Annotated[
        int,
        Number(
            0,
            1_000_000,
            "connections",
            "Maximum number of connections per user; 0 for no limit. Clients that need no "
            "password count as the `default` user.",
        ),
    ] = 0
    user_commands_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "1/s",
            "Maximum command rate per user; 0 for no limit. Excess requests are delayed, and "
            "rejected once the backlog reaches one second.",
        ),
    ] = 0
    user_input_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "Maximum input rate per user, enforced like the command rate; 0 for no limit.",
        ),
    ] = 0
    user_output_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "Maximum output rate per user, enforced by delaying later requests; 0 for no limit. "
            "Messages to subscribers count, but are never delayed.",
        ),
    ] = 0
    user_buffer_bytes_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "Maximum memory for incomplete requests and unread replies per user. Above it, the "
            "clients that use the most are disconnected; 0 for no limit.",
        ),
    ] = 0
    user_exceptions: Annotated[
        str,
        UserOverrides(
            "Per-user overrides of the `user_...` limits, such as `batch "
            "commands_per_second_max=100 clients_max=5; admin unlimited`."
        ),
    ] = ""
    batch_bytes_max: Annotated[
        int,
        Number(
            4 * KIB,
            256 * MIB,
            "bytes",
            "Maximum size of the commands batched into one log entry. A larger command is split "
            "into chunks of `append_bytes_max`, interleaved with other commands.",
        ),
    ] = 1 * MIB
    batch_commands_max: Annotated[
        int,
        Number(1, 1_048_576, "commands", "Maximum number of commands batched into one log entry."),
    ] = 4096
    uncommitted_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            16 * GIB,
            "bytes",
            "Size of the uncommitted log above which the leader stops accepting requests. Must "
            "fit the largest request plus one batch.",
        ),
    ] = 64 * MIB
    history_revisions: Annotated[
        int,
        Number(
            0,
            10_000_000,
            "revisions",
            "Minimum number of recent revisions kept for watches and historical reads; 0 keeps as "
            "few as possible. The leader's value applies to all nodes.",
        ),
    ] = 10_000
    history_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            16 * GIB,
            "bytes",
            "Maximum size of that history: keys, replaced values or elements, and 160 to 360 bytes "
            "per change. Above it, fewer revisions are kept. The leader's value applies to all "
            "nodes.",
        ),
    ] = 64 * MIB
    append_bytes_max: Annotated[
        int,
        Number(
            4 * KIB,
            256 * MIB,
            "bytes",
            "Maximum size of the entries (at most 512) in one append message; a larger entry is "
            "sent alone. A follower processes each message in one step, while its clients wait.",
        ),
    ] = 256 * KIB
    peer_frame_bytes_max: Annotated[
        int,
        Number(
            256 * KIB,
            2 * GIB,
            "bytes",
            "Maximum size of a message between peers. Must fit the largest request plus the "
            "largest of its argument overhead, a batch, an append and a snapshot chunk.",
        ),
    ] = 57 * MIB
    peer_queue_bytes_max: Annotated[
        int,
        Number(
            256 * KIB,
            16 * GIB,
            "bytes",
            "Maximum size of the messages queued for a slow peer before its link is closed. Must "
            "fit the largest message.",
        ),
    ] = 64 * MIB
    wal_segment_bytes: Annotated[
        int,
        Number(
            64 * KIB,
            2 * GIB,
            "bytes",
            "Size of a WAL segment file, which is preallocated. Must fit one batch. "
            "A witness uses at most 4 MiB.",
        ),
    ] = 16 * MIB
    snapshot_log_bytes: Annotated[
        int,
        Number(
            64 * KIB,
            64 * GIB,
            "bytes",
            "Amount of new log that triggers a snapshot, unless `snapshot_log_percent` allows "
            "more.",
        ),
    ] = 32 * MIB
    snapshot_log_percent: Annotated[
        int,
        Number(
            0,
            1000,
            "percent",
            "Lets the log between two snapshots grow to this share of the size of the data and "
            "its history, while the disk has room. Lower values restart faster and write more. "
            "The default is 0 if `snapshot_log_bytes` is set.",
        ),
    ] = 100
    snapshot_replay_ms: Annotated[
        int,
        Number(
            100,
            86_400_000,
            "ms",
            "A snapshot is also due once the log after the last one took this long to apply, or "
            "40 ms for each MB of the data and its history if that is more.",
        ),
    ] = 3000
    snapshot_replay_percent: Annotated[
        int,
        Number(
            0,
            10_000,
            "percent",
            "A snapshot is also due once the log took this share of a snapshot's encoding time to "
            "apply, and at least `snapshot_replay_ms`. Lower values restart faster and write more. "
            "0 disables it, and is the default if `snapshot_log_bytes` or `snapshot_log_percent` "
            "is raised.",
        ),
    ] = 250
    snapshot_keep_log_bytes: Annotated[
        int,
        Number(
            0,
            64 * GIB,
            "bytes",
            "Amount of log kept after a snapshot for slightly lagging followers. At most "
            "`snapshot_log_bytes`.",
        ),
    ] = 4 * MIB
    disk_reserve_bytes_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "Maximum disk space reserved so that a node with a full disk can still take a "
            "snapshot and compact its log. The reserve is the dataset size plus one WAL segment, "
            "but at most a quarter of the free space beyond four segments. 0 disables it; a full "
            "disk then stays full until you free space.",
        ),
    ] = 4 * GIB
    log_memory_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            64 * GIB,
            "bytes",
            "Amount of recent log kept in memory. Older entries are read from disk when a "
            "follower needs them. Entries that are not yet durable or applied stay in memory "
            "regardless.",
        ),
    ] = 4 * MIB
    snapshot_chunk_bytes: Annotated[
        int,
        Number(4 * KIB, 64 * MIB, "bytes", "Chunk size for writing and sending snapshots."),
    ] = 256 * KIB
    leases_max: Annotated[
        int,
        Number(
            1,
            100_000,
            "leases",
            "Maximum number of leases, of which one user can take nine tenths. Each uses about "
            "500 bytes.",
        ),
    ] = 50_000
    lease_keys_max: Annotated[
        int,
        Number(
            1,
            10_000,
            "keys",
            "Maximum number of keys attached to one lease. They are deleted when it ends.",
        ),
    ] = 10_000
