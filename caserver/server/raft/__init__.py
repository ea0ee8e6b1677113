"""The replicated log.

A command travels this way:

1. ``thread.RaftThread.propose`` hands it to the Raft thread, where ``replicated_log.ReplicatedLog`` drives one ``Engine``.
2. ``engine.Engine`` appends it to the ``storage.journal`` and sends it to the peers at once (``replication``, ``links``).
3. One flush makes the commands of a tick durable. Each follower flushes, too, and only then replies (``peers.Outbox``).
4. Once a majority holds it, ``seam.Core`` commits it: pysyncobj's protocol, the only part that is not our own.
5. The state machine applies it on every server, and the proposer gets the result as an ``Outcome`` (``ports``).

``elections``, ``members`` and ``reads`` decide who leads, who has a vote, and when a leader may answer from its state.
``compaction`` replaces old entries by a snapshot. ``messages`` and ``entries`` declare what is sent and stored.
"""
