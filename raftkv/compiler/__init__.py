"""Makes the compiled build; see docs/internals/compiled.md. Wheels do not include this package."""
