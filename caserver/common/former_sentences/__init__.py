"""Derives codes and values from the sentences of servers that send none. No other code reads a sentence of a server.

The patterns describe what releases have sent, so a new wording never changes them.

* ``errors``: the bodies of error answers.
* ``notes``: steps and warnings.
* ``health``: problems, expiries and the check of the chains.
"""
