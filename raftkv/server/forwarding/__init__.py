"""How a follower gets its clients' requests to the leader: by a redirect, or by a forward."""
