"""The server: ``caserver agent``. It replicates the CA, answers the HTTP API, and signs while it leads.

Begin with ``daemon.assembly``, which builds one server from the other rooms. Only ``keys`` opens a sealed value.

This wing may import ``pki``, ``common`` and ``errors``. It never imports ``host``, ``client`` or ``cli``.
"""
