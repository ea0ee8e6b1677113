"""The set-up of a machine: ``init``, ``install`` and ``uninstall``."""
