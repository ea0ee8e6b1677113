"""The replicated state, in four folders. They differ in what a change can break.

* ``stored`` declares the bytes. Those of a released cluster level never change.
* ``machine`` applies commands. All servers must compute the same result, also those of other releases.
* ``settings`` reads the CA configuration that an operator writes.
* ``views`` answers questions about a state. A release may change the answers.

``log`` is the way by which the rest of the server reads the state and proposes commands.
"""
