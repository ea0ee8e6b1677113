"""The work of the leader alone: it issues leaves, rotates roots, keeps the CA in order and decides on access."""
