"""The CA configuration: reads it from a request or a file, checks it, and compares two of them.

Begin with ``configuration``.

* ``configuration``: parses an update; redacts, seals and opens its secrets.
* ``config_reader``: defaults and valid ranges of the shared keys, such as lifetimes, key types and signing limits.
* ``provider_settings``: the interface for a provider's own keys. ``comparison``: lists the settings that differ.
"""
