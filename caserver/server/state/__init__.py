"""The replicated state, in three folders. They differ in what a change can break. None of them knows Raft or a key.

* ``stored/``: declares the bytes. Those of a released cluster level never change.
* ``machine/``: applies commands. All servers must compute the same result, also those of other releases.
* ``views/``: answers questions about a state. A release may change the answers.
"""
