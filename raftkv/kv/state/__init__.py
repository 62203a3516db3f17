"""The replicated state. Begin with `keyspace`, which is the replicated dict.

The modules here hold the keys and change them. Each subpackage holds one thing that the keyspace
keeps beside its keys.
"""
