"""What the pods of the Helm chart run, besides the ordinary commands. See ADR 99."""
