"""The commands for stored data: backups, data directories and audit trails.

* ``snapshot``: ``backup`` and ``restore``. ``snapshot_inspect``: describes a backup.
  ``snapshot_file``: reads their file argument.
* ``recover``: moves the state of stopped servers to a new list of servers.
  ``migrate``: converts the data of the first release.
* ``audit``: verifies audit trails. ``commands``: the flags and help of these three.
"""
