"""One running server: build it from its settings, start, reload and stop it.

Begin with ``daemon``.

* ``daemon``: the order of start and stop. ``assembly``: connects the rooms.
  ``machine``: starts their threads, files and sockets.
* ``reloading``: which settings a reload applies. ``endpoints``: the addresses, TLS and host names of the listeners.
* ``health``: whether this server is ready or degraded. ``supervision``: watches background tasks.
* ``process``: logs, garbage collection and the emergency exit. ``check_process``: the child that verifies signatures.
* ``backup_schedule``: when an automatic backup is written. ``from_snapshot``: starts a new cluster from a backup.
* ``backup_guard``: stops a server whose data directory is lost, or older than its backups.
* ``last_start``: notices a shared setting that has changed since the last start.
  ``start_check``: notices files that the next start would refuse.
* ``own_secret``: the secret that a single server makes itself.
  ``sealed_secret``: opens a sealed secret at start and reload.
* ``secret_change``: adopts new cluster secrets.
  ``acl_upkeep``: stores the first ACL mode, and keeps the files for a bootstrap.
"""
