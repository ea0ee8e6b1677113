"""The programs that run beside services.

Both are clients of the servers. They never have the cluster secret or a CA key.

* ``workload/``: the workload agent, for the services of one host. ``signer/``: the signer, for the pods of Kubernetes.
* ``signer_process``: runs the duties of a signer, with its readiness and metrics.

This wing may import ``client``, ``pki``, ``common`` and ``errors``. It never imports ``server`` or ``cli``.
"""
