"""The replicated log.

A command travels this way:

1. ``thread.RaftThread.propose`` hands it to the Raft thread, where ``replicated_log.ReplicatedLog`` drives one ``Engine``.
2. ``engine.Engine`` appends it to the ``storage.journal`` and sends it to the peers at once (``replication``, ``links``).
3. One flush makes the commands of a tick durable. Each follower flushes, too, and only then replies (``peers.Outbox``).
4. Once a majority holds it, ``seam.Core`` commits it: pysyncobj's protocol, the only part that is not our own.
5. The state machine applies it on every server, and the proposer gets the result as an ``Outcome`` (``ports``).

Where to look:

* ``thread``: the thread of Raft. ``mailbox``: the calls to it. ``replicated_log``: drives the ticks.
  ``ports``: the interfaces.
* ``engine``: one server without I/O. ``seam``: all that touches pysyncobj.
  ``messages``, ``entries``: what is sent and stored.
* ``elections``: timeouts, pre-votes and votes. ``obstacle``: explains why a new cluster has no leader.
* ``members``: who has a vote. ``changes``: when a server may be added or removed.
  ``reads``: when a leader may answer from its state.
* ``replication``: catches followers up. ``peers``: what is known of each. ``status``: the figures for operators.
* ``compaction``: replaces old entries by a snapshot, and compares hashes.
  ``stored_keys``: clears a former secret from the disk.
* ``links/``: the connections. ``storage/``: the data directory.
"""
