"""[limits]: how large and how many things may be, on each node.

Owns every limit with its default, its range and its meaning, and how exceptions are written. Pure.
A part of `config.Config`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, NamedTuple

from raftkv.config.value_types import GIB, KIB, MIB, Exceptions, Number

# The default of `request_arguments_max` up to release 0.2.0.
OLD_REQUEST_ARGUMENTS_MAX = 65_536


class Caps(NamedTuple):
    """What one user or one address may take; 0 for no limit.

    The settings of all of them have these names behind `user_` and `address_`.
    """

    clients_max: int = 0
    buffer_bytes_max: int = 0
    commands_per_second_max: int = 0
    input_bytes_per_second_max: int = 0
    output_bytes_per_second_max: int = 0


def exceptions_in(text: str) -> dict[str, dict[str, int]]:
    """Read `USER LIMIT=NUMBER ...; USER unlimited`.

    Returns:
        For each user his limits by their names in `Caps`; the others are those of everybody.

    Raises:
        ValueError: It has another form; the text says what is wrong.
    """
    found: dict[str, dict[str, int]] = {}
    for part in filter(str.strip, text.split(";")):
        user, *words = part.split()
        if user in found:
            raise ValueError(f"names {user!r} twice")
        found[user] = dict.fromkeys(Caps._fields, 0) if words == ["unlimited"] else {}
        for word in [] if words == ["unlimited"] else words or [""]:
            name, _, number = word.partition("=")
            if name not in Caps._fields:
                raise ValueError(f"has {word!r} for {user!r}; limits are {', '.join(Caps._fields)}")
            if not (number.isascii() and number.isdigit() and int(number) <= 1 << 50):
                raise ValueError(f"has no number up to {1 << 50} in {word!r}")
            found[user][name] = int(number)
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """[limits]: every queue and size. Exceeding one is an error or back-pressure, never growth."""

    clients_max: Annotated[
        int,
        Number(
            1,
            1_000_000,
            "connections",
            "Client connections at a time; fewer if the process has too few file descriptors.",
        ),
    ] = 10_000
    key_bytes_max: Annotated[
        int,
        Number(1, 16 * MIB, "bytes", "Length of a key. Delete longer keys before you lower it."),
    ] = 64 * KIB
    value_bytes_max: Annotated[int, Number(1, 512 * MIB, "bytes", "Length of a value.")] = 32 * MIB
    request_bytes_max: Annotated[
        int,
        Number(
            KIB,
            GIB,
            "bytes",
            "Length of one request with all its arguments. Holds a largest key and value.",
        ),
    ] = 40 * MIB
    request_arguments_max: Annotated[
        int, Number(16, 8_388_608, "arguments", "Arguments of one request, or of one transaction.")
    ] = 1_048_576
    transaction_commands_max: Annotated[
        int,
        Number(
            1,
            1_048_576,
            "commands",
            "Commands of one transaction. It must also fit one request. Follows a higher "
            "`batch_commands_max` unless it is set.",
        ),
    ] = 131_072
    pipeline_commands_max: Annotated[
        int,
        Number(
            1,
            1_048_576,
            "commands",
            "Unanswered commands of one connection, above which it is not read.",
        ),
    ] = 1024
    output_buffer_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            4 * GIB,
            "bytes",
            "Replies that a slow client may leave unread before it is disconnected. Holds a "
            "largest value.",
        ),
    ] = 64 * MIB
    push_buffer_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            4 * GIB,
            "bytes",
            "Messages that a slow subscriber may leave unread before it is told so and "
            "disconnected; a single one may be larger.",
        ),
    ] = 8 * MIB
    maxmemory: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "What all keys and values may count for before commands that may make them more are "
            "refused with `OOM`; 0 for no limit. The leader's setting holds on all nodes: the "
            "same on every node.",
        ),
    ] = 0
    maxmemory_clients: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "What all clients together may hold of unfinished requests and unread replies before "
            "those that hold the most are disconnected; 0 for no limit. At most a quarter of "
            "the memory that the process may have.",
        ),
    ] = 1 * GIB
    blocked_keys_max: Annotated[
        int,
        Number(
            1,
            16_777_216,
            "keys",
            "Keys that the clients of a leader wait for, together; a blocking pop beyond them "
            "is refused when it finds nothing.",
        ),
    ] = 100_000
    idle_seconds_max: Annotated[
        int,
        Number(0, 31_536_000, "s", "Silence after which a client is disconnected; 0 for never."),
    ] = 0
    address_clients_max: Annotated[
        int,
        Number(
            0,
            1_000_000,
            "connections",
            "Client connections of one address at a time; 0 for any number. Behind a proxy or "
            "NAT, all clients have one address.",
        ),
    ] = 0
    address_commands_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "1/s",
            "Commands a second of one address, above which its clients are read later, and "
            "refused if they are a second behind; 0 for any number.",
        ),
    ] = 0
    address_input_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "The same for bytes that clients of one address send.",
        ),
    ] = 0
    address_output_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "The same for bytes that are sent to clients of one address: their next requests wait "
            "for it. Messages to subscribers count, and are never held back.",
        ),
    ] = 0
    address_buffer_bytes_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "What the clients of one address may hold together of unfinished requests and unread "
            "replies before those that hold the most are disconnected; 0 for no limit.",
        ),
    ] = 0
    user_clients_max: Annotated[
        int,
        Number(
            0,
            1_000_000,
            "connections",
            "Client connections of one user at a time; 0 for any number. Whoever needs no "
            "password is the user `default`.",
        ),
    ] = 0
    user_commands_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "1/s",
            "Commands a second of one user, above which its clients are read later, and refused "
            "if they are a second behind; 0 for any number.",
        ),
    ] = 0
    user_input_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "The same for bytes that clients of one user send.",
        ),
    ] = 0
    user_output_bytes_per_second_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes/s",
            "The same for bytes that are sent to clients of one user: their next requests wait "
            "for it. Messages to subscribers count, and are never held back.",
        ),
    ] = 0
    user_buffer_bytes_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "What the clients of one user may hold together of unfinished requests and unread "
            "replies before those that hold the most are disconnected; 0 for no limit.",
        ),
    ] = 0
    user_exceptions: Annotated[
        str,
        Exceptions(
            "Users with other limits than `user_...`, such as `batch commands_per_second_max=100 "
            "clients_max=5; admin unlimited`."
        ),
    ] = ""
    batch_bytes_max: Annotated[
        int,
        Number(
            4 * KIB,
            256 * MIB,
            "bytes",
            "Commands gathered into one log entry; a larger command comes in parts of "
            "`append_bytes_max`, between those of others.",
        ),
    ] = 1 * MIB
    batch_commands_max: Annotated[
        int, Number(1, 1_048_576, "commands", "Commands gathered into one log entry.")
    ] = 4096
    uncommitted_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            16 * GIB,
            "bytes",
            "Log not yet committed, above which the leader takes no request. Holds a largest "
            "request and a batch.",
        ),
    ] = 64 * MIB
    history_revisions: Annotated[
        int,
        Number(
            0,
            10_000_000,
            "revisions",
            "Newest revisions that can be watched and read, at least; 0 for as few as possible. "
            "The leader's setting counts for all nodes.",
        ),
    ] = 10_000
    history_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            16 * GIB,
            "bytes",
            "Keys and replaced values in those revisions, with 160 bytes for each change, above "
            "which there are fewer. The leader's setting counts for all nodes.",
        ),
    ] = 64 * MIB
    append_bytes_max: Annotated[
        int,
        Number(
            4 * KIB,
            256 * MIB,
            "bytes",
            "Entries in one message to a peer, of which there are 512 at most; a larger single "
            "entry makes its own. The peer takes and writes it in one piece, which holds up "
            "its clients.",
        ),
    ] = 256 * KIB
    peer_frame_bytes_max: Annotated[
        int,
        Number(
            256 * KIB,
            2 * GIB,
            "bytes",
            "One message on a peer link. Holds a largest request with all that frames its "
            "arguments, or with one batch, append or snapshot chunk.",
        ),
    ] = 57 * MIB
    peer_queue_bytes_max: Annotated[
        int,
        Number(
            256 * KIB,
            16 * GIB,
            "bytes",
            "Messages waiting for a slow peer before its link is closed. Holds a largest message.",
        ),
    ] = 64 * MIB
    wal_segment_bytes: Annotated[
        int,
        Number(
            64 * KIB,
            2 * GIB,
            "bytes",
            "One file of the WAL, taken from the disk at once. Holds a batch.",
        ),
    ] = 16 * MIB
    snapshot_log_bytes: Annotated[
        int,
        Number(64 * KIB, 64 * GIB, "bytes", "Log after which a snapshot is taken."),
    ] = 32 * MIB
    snapshot_keep_log_bytes: Annotated[
        int,
        Number(
            0,
            64 * GIB,
            "bytes",
            "Log kept after a snapshot for followers that are a little late. At most "
            "`snapshot_log_bytes`.",
        ),
    ] = 4 * MIB
    disk_reserve_bytes_max: Annotated[
        int,
        Number(
            0,
            1 << 50,
            "bytes",
            "Disk space kept for the snapshot that frees log when there is no other: as much as "
            "the data counts for and a WAL segment, but never more than a quarter of what is "
            "free besides four segments. 0 for none: a full disk then stays full until somebody "
            "makes room.",
        ),
    ] = 4 * GIB
    log_memory_bytes_max: Annotated[
        int,
        Number(
            64 * KIB,
            64 * GIB,
            "bytes",
            "Newest part of the log that is kept in memory; older entries are read from the "
            "disk for a follower that needs them. What is not yet durable or not yet applied "
            "stays beyond it.",
        ),
    ] = 4 * MIB
    snapshot_chunk_bytes: Annotated[
        int,
        Number(4 * KIB, 64 * MIB, "bytes", "Piece in which a snapshot is written and sent."),
    ] = 256 * KIB
    leases_max: Annotated[
        int, Number(1, 100_000, "leases", "Leases at a time; each takes about 500 bytes.")
    ] = 50_000
    lease_keys_max: Annotated[
        int, Number(1, 10_000, "keys", "Keys bound to one lease, which end with it.")
    ] = 10_000
