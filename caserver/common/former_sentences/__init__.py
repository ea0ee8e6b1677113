"""Derives codes and values from the sentences of servers that send none. Commands decide by these, never by a sentence.

The patterns describe what releases have sent, so a new wording never changes them.

* ``errors``: the bodies of error answers.
* ``notes``: steps and warnings.
* ``health``: problems, expiries, partners that are behind, and the check of the chains.
"""
