"""Real programs of other projects, started by a test."""
