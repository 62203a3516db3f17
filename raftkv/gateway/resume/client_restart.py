"""The steps by which a client leaves its link and this process, when the gateway restarts."""

from __future__ import annotations

import socket

from raftkv.gateway.resume.client_output import ClientOutput
from raftkv.gateway.resume.client_socket import ClientSocket
from raftkv.gateway.resume.command_names import may_block
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.saved_state import SavedClient
from raftkv.resp import gateway_frames as frames
from raftkv.resp.gateway_frames import encode_frame


def tell_leader(link: NodeLink, conversation: Conversation) -> bool:
    """Announce the client's return; return whether the leader was also asked to end its wait."""
    if conversation.subscriptions or conversation.batch:
        link.send(encode_frame(frames.AWAY))
    is_waiting = conversation.batch is not None and may_block(conversation.queue.requests[0])
    if is_waiting:
        link.send(encode_frame(frames.END_OF_INPUT))
    return is_waiting


def reply_to_wait(conversation: Conversation, rest: bytes, *, has_ended: bool) -> bytes:
    """Take the CLOSE that ends a wait. If the leader had just popped something, `rest` is that."""
    batch = conversation.batch
    is_alone = batch is not None and batch.count == 1 and not batch.is_in_doubt
    if rest and has_ended and is_alone and not conversation.awaits_pushes:
        return conversation.receive(frames.ANSWER, 1, rest)
    return b""


def is_delivering(
    client: ClientSocket, conversation: Conversation, elapsed_ms: int, *, has_leader: bool
) -> bool:
    """Whether waiting would bring the client more replies; call it at this interval."""
    if not client.is_writable:
        return False
    if conversation.batch and has_leader:
        return True
    # Unsent output is handed over. Messages may never end, so only replies are awaited.
    return not conversation.subscriptions and client.is_sending(elapsed_ms)


def detach(
    client: ClientSocket, conversation: Conversation, output: ClientOutput, cluster_id: str | None
) -> tuple[socket.socket, SavedClient] | None:
    """Return the socket and the state for the next process; None if no descriptor is free."""
    try:
        connection, unsent = client.detach()
    except OSError:
        return None
    state = conversation.hand_over()
    return connection, SavedClient(cluster_id, state, unsent, output.notices.count)
