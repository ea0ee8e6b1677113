"""The audit trail: what is recorded, its authenticated file, and its verification."""
