"""Hosts: join tokens, the proofs of a host's key, and copied disks."""
