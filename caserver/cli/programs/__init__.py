"""The commands that run or check a daemon.

* ``agent``: declares the commands for one server, such as ``server``, ``reload`` and ``version``; begin there.
* ``server_flags``: the flags of a server. ``consul_flags``: those accepted for Consul's scripts.
  ``server_config``: loads its settings.
* ``validate``: checks settings files. ``file_kinds``: tells their kinds apart. ``keygen``: prints a new cluster secret.
* ``workload``: starts the workload agent. ``signer``: starts the signer for pods.
"""
