"""What applied commands leave for this node alone. Nothing here is replicated."""
