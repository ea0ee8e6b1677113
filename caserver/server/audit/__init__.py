"""The audit trail: what is recorded, its authenticated file, and its verification.

Begin with ``audit``.

* ``audit``: which events are recorded. ``recent``: the latest ones in memory, for the API.
* ``changes``: the old and new values of a change. ``summaries``: its few words for people.
  ``shortening``: the size limit of a line.
* ``trail``: the queue, and lost records while the disk fails. ``file``: appends, also after a log rotation.
* ``chain``: the format and MAC of a line. ``verification``: finds changed and missing lines.
  ``reading``: opens compressed copies.
"""
