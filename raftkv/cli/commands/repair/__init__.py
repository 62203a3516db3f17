"""Commands for emergencies: damaged or lost data directories, and lost passwords."""
