"""The words that all commands share. Nothing here writes.

* ``printer``: the object that the dispatcher installs for a spelling; this one is for people.
* ``causes``: a failed request in plain words, from its code.
"""
