"""Commands that inspect and manage a running cluster."""
