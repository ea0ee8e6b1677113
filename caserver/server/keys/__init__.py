"""The cluster secret, and the keys that are derived from it or sealed with it. Begin with ``keyring``."""
