"""The programs that run beside services: the workload agent (``workload``), and the signer for pods (``signer``).

Both are clients of the servers. They never have the cluster secret or a CA key.

This wing may import ``client``, ``pki``, ``common`` and ``errors``. It never imports ``server`` or ``cli``.
"""
