"""Reads what release 8dec811 stored, and converts it to cluster level 1. Only this package knows those formats."""
