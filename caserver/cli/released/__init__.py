"""The data, results and errors of the released spellings. Scripts parse these lines, so they never change.

Progress, warnings and advice do not belong here: both spellings share them.
Only the dispatcher loads these modules. A module with ``COMMANDS`` is named in the rows of ``caserver.commands``.

* ``printer``: what all released spellings share: errors as Consul and Go word them, long lists, no colour.
* ``phrases``: the released wording of each action and usage error.
* ``auth_methods``, ``bootstrap``, ``hosts``, ``policies``, ``tokens``: the commands below ``acl``.
  ``acl``: their times and deletions.
* ``change``: ``connect ca rotate``, ``set-config`` and the other changes of the CA. ``revoke``: ``connect ca revoke``.
  ``holders``: their counts and tables.
* ``status``, ``doctor``: the same words below ``connect ca``. ``review``: ``operator review``.
  ``checkup``: how the last two look at the CA.
* ``leaves``: ``connect ca leaf`` and ``sign``. ``service_list``: ``connect ca leaves``.
* ``snapshot``: ``snapshot save`` and ``restore``. ``raft``: ``operator raft``.
"""
