"""Backups in an object store with the API of S3. See docs/adr/0091-object-stores.md."""
