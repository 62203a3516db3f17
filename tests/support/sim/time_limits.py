"""How long a simulated cluster may take to recover."""

from raftkv.replica.snapshots.snapshotter import PATIENCE_MS

# Time for the nemeses' last scheduled actions, such as disk repairs and restarts.
SETTLE_MS = 1_500
# Time limits for a cluster without faults. Requests time out after 4 s.
ELECT_MS = 10_000
CONVERGE_MS = 30_000
ANSWER_MS = 6_000
# On a node that was never added, a snapshot waits in vain for confirmation. A second one queues
# after it and waits equally long.
SNAPSHOT_ANSWER_MS = ANSWER_MS + 2 * PATIENCE_MS
