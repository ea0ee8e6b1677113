"""The commands below ``caserver connect ca``."""
