"""Membership, leadership transfers, and whether this node is fit to lead."""
