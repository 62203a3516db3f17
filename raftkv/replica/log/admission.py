"""Keeps the `identity` file up to date: the directory's cluster, and whether its votes count.

The cluster id is saved once the first configuration is committed. The admission of this disk is
saved before any of its votes is sent, but after the log that it is based on is durable: an admitted
disk must not forget its term. An identity that contradicts what the cluster has committed stops the
node, unless the directory was restored and the cluster has never named it (ADR 94).
"""

from __future__ import annotations

from dataclasses import replace

from raftkv.errors import DiskFullError, IdentityRefusedError
from raftkv.seams import Disk, Observer
from raftkv.storage.identity import Identity, save_identity
from raftkv.storage.wal import Wal
from raftkv.types import Configuration, EntryId, Member, WriteSequence


class Admission:
    """Maintains the data directory's identity file while the node runs.

    Attributes:
        identity: The identity as saved on disk.
        admitted_with: The WAL write after which an admission is to be saved, if one is unsaved.
    """

    def __init__(
        self,
        disk: Disk,
        identity: Identity,
        wal: Wal,
        observer: Observer,
        *,
        is_provisional: bool = False,
    ) -> None:
        """`is_provisional`: no committed configuration has named a disk of this voter yet."""
        self._is_provisional = is_provisional
        self._disk = disk
        self._wal = wal
        self._observer = observer
        self.admitted_with: WriteSequence | None = None
        self.identity = identity

    def note_admission(
        self, admitted: bool, committed: Member | None, sequence: WriteSequence
    ) -> None:
        """Record whether this node's votes count; `note_durable` later saves that to disk.

        Args:
            admitted: The engine's decision.
            committed: This node in the latest committed configuration.
            sequence: WAL write of the step that made the decision.

        Raises:
            IdentityRefusedError: The cluster has committed a different disk for this node.
        """
        self.admitted_with = None
        if admitted == self.identity.admitted:
            return
        if admitted:
            self.admitted_with = sequence
        elif self._is_provisional:
            # The node ran on an earlier directory, whose votes this one has forgotten.
            self._save(replace(self.identity, admitted=False))
        elif committed is not None and committed.disk_id != self.identity.disk_id:
            raise IdentityRefusedError(
                f"the cluster knows {self.identity.node_id} by disk id {committed.disk_id}, but "
                f"this data directory has disk id {self.identity.disk_id}"
            )

    def note_durable(self, synced: WriteSequence) -> None:
        """Save a pending admission to the identity file once its WAL write is durable."""
        if self.admitted_with is not None and self.admitted_with <= synced:
            if self._save(replace(self.identity, admitted=True)):
                self.admitted_with = None
                self._observer.event("admitted", disk_id=self.identity.disk_id)

    def note_committed(self, configuration: Configuration) -> None:
        """Record which cluster this directory belongs to.

        Raises:
            IdentityRefusedError: It already belongs to a different cluster.
        """
        if any(member.disk_id == self.identity.disk_id for member in configuration.members):
            self._is_provisional = False
        cluster_id = configuration.cluster_id
        if self.identity.cluster_id == cluster_id:
            return
        if self.identity.cluster_id:
            raise IdentityRefusedError(
                f"this data directory belongs to cluster {self.identity.cluster_id}, but the Raft "
                f"log belongs to cluster {cluster_id}"
            )
        self._wal.set_cluster_id(cluster_id)
        if self._save(replace(self.identity, cluster_id=cluster_id)):
            self._observer.event("cluster_joined", cluster_id=cluster_id)

    def replace_disk(self, disk_id: str) -> None:
        """Give this directory a new disk id, which is not admitted.

        Raises:
            StorageError: The id cannot be saved, so the node must not go on.
        """
        first = self.identity.wal_disk_id
        identity = replace(self.identity, disk_id=disk_id, first_disk_id=first, admitted=False)
        save_identity(self._disk, identity)
        self.identity, self.admitted_with = identity, None

    def adopt_skipped(self, skipped: tuple[EntryId, ...]) -> None:
        """Adopt the list of skipped log entries from the cluster that this new node joins.

        Raises:
            StorageError: The list cannot be saved, so the node must not accept any entry.
        """
        identity = replace(self.identity, skipped=skipped)
        save_identity(self._disk, identity)
        self.identity = identity

    def _save(self, identity: Identity) -> bool:
        """Replace the identity file; return False if the disk is full.

        The unsaved change is then recovered from the log at the next start. The node does not vote
        until a committed configuration names this disk.
        """
        try:
            save_identity(self._disk, identity)
        except DiskFullError:
            return False
        self.identity = identity
        return True
