"""The part of a holder in a trial of ML-DSA chains. It is loaded only when the servers ask for one.

* ``runs``: fetches the chains, and collects a verdict for each service. ``programs``: judges one program by handshakes.
"""
