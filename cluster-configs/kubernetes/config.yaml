apiVersion: v1
kind: ConfigMap
metadata:
  name: raftkv
data:
  # node.id and the members are variables of the StatefulSet.
  node.toml: |
    [node]
    # Not the root of the volume, which belongs to root and may hold lost+found.
    data_dir = "/var/lib/raftkv/data"

    [listen]
    client = "0.0.0.0:7001"
    peer = "0.0.0.0:7101"
    admin = "0.0.0.0:7201"

    [writes]
    # The Service sends a client to any node.
    on_follower = "proxy"

    [timing]
    # Pods share their processors, so they pause for longer than a process on its own machine.
    heartbeat_ms = 100
    election_timeout_ms = [1000, 2000]
    leader_wait_ms = 3000

    [limits]
    # Refuse writes well before the container reaches its memory limit.
    maxmemory = "512mb"

    [security]
    peer_secret_file = "/etc/raftkv/secrets/peer.secret"
    password_file = "/etc/raftkv/secrets/password"

    [log]
    format = "json"
