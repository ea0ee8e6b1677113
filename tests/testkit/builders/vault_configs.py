"""A CA configuration for the provider Vault."""

from __future__ import annotations

VAULT = {
    "Address": "https://vault:8200",
    "Token": "s.token",
    "RootPKIPath": "root-a",
    "IntermediatePKIPath": "inter-a",
    "CSRMaxPerSecond": 0,
}
