"""The commands that change or seal the cluster secret.

* ``commands``: their flags and help. ``secret_change``: replaces the secret on all servers, over SSH.
  ``waits``: shows its progress.
* ``secret_seal``: ``seal`` and ``unseal``. ``seal_rescue``: gets a secret that no longer opens from its running server.
* ``secret_import``: repairs the secrets in the folder of ``init``.
"""
