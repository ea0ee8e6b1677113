"""The commands that run or check a daemon."""
