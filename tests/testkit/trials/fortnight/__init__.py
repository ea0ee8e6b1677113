"""Real programs through a rotation, the following 14 days on moved clocks, and a withdrawal."""
