"""The frozen output of the released spellings. Scripts parse it, so it never changes.

Only the dispatcher loads these modules.
A module with ``COMMANDS`` is named in the rows of ``caserver.commands``.

* ``printer``: what all released spellings share: errors as Consul and Go word them, long lists, no colour.
* ``phrases``: the released wording of each action and usage error.
* ``auth_methods``, ``bootstrap``, ``hosts``, ``policies``, ``tokens``: the commands below ``acl``.
  ``acl``: their times and deletions.
* ``change``: ``connect ca rotate``, ``set-config`` and the other changes of the CA. ``revoke``: ``connect ca revoke``.
  ``holders``: their tables and progress.
* ``status``, ``doctor``: the same words below ``connect ca``. ``review``: ``operator review``.
  ``checkup``: how the last two look at the CA.
* ``leaves``: ``connect ca leaf`` and ``sign``. ``service_list``: ``connect ca leaves``.
  ``snapshot``: ``snapshot save`` and ``restore``.
* ``raft``: ``operator raft``. ``https_ca``: ``operator keyring https-ca``.
  ``secret``: the waits of ``operator keyring change``.
"""
