"""CA providers: where the CA keys live and who signs leaves with them.

* ``ports``: what the authority expects of a provider; begin there. ``registry``: has one entry for each provider.
* ``builtin/``: keys sealed in the state. ``pkcs11/``: keys in an HSM. ``vault/``: keys in Vault or OpenBao.
* ``known_keys``: the settings of each provider, with their meanings. ``local_key``: signs with a CA key in memory.
"""
