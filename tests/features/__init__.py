"""The tests of each feature that passes through several rooms. ``scripts/test NAME`` runs one folder."""
