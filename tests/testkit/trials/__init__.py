"""The long trials of ``scripts/``. The tests run their short forms."""
