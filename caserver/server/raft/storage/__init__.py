"""The files of a data directory, and the recovery of a stopped cluster.

* ``data_dir``: ``node.json``, and whether a server may start with this directory.
  ``file_names``: the names of the files.
* ``journal``: the log and the vote, and what happens to a damaged end.
  ``snapshot_file``: the stored state with its MAC.
* ``disk``: modes of files, fsync, and the memory of ``-dev``.
  ``recovery``: export and import after the loss of the quorum.
"""
