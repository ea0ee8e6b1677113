"""The work of every server for its clients: leaf cache, the way to the leader, backups.

Begin with ``leaf_cache``.

* ``leaf_cache``, ``leaf_entries``: when a cached leaf is served, renewed and dropped.
  ``leaf_requests``: makes keys, and orders leaves.
* ``held_chains``: shortens cached chains when a root goes. ``pod_chains``: the chain that a pod gets.
* ``overload``: when new leaves are refused under load. ``turns``: when each refused caller may return.
* ``to_leader``: forwards a request, and retries during an election. ``channel``: its connection.
  ``frames``: its encoding.
* ``gate``: checks tokens on a follower, whose copy may be outdated.
  ``conditions``: each server's trials, and the age of faults. ``peer_trials``: whether its requests reach other servers.
* ``datacenter_guard``: keeps a server with another datacenter from signing.
* ``receipts``: exchanges the records of holders. ``record_keeper``: when they go to the disk.
  ``record_file``: their file format.
* ``survey``: caches the census of holders. ``inventory``: caches the list of services with leaves.
* ``snapshots``: saves and restores a backup. ``backup_files``: the names and the retention of automatic backups.
* ``archive``: the format of a backup. ``unpacking``: accepts a repacked one.
  ``snapshot_state``: decodes one of any release.
* ``snapshot_checks``: verifies its checksums and seal. ``snapshot_resealing``: moves it to another cluster secret.
"""
