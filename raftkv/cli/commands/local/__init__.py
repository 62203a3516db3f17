"""Commands that run a cluster on this machine: `up`, `down` and `lab`."""
