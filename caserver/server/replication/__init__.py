"""Joins the state with Raft.

* ``log``: commits a command, and turns its outcome into a result or an error; begin there.
* ``selectors``: which change of the state wakes a waiting query.
* ``levels``: refuses features above the cluster level, and says when the level may rise.
* ``key_change``: which round of a change of the cluster secret is safe, and which is next.
"""
