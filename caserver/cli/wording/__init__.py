"""The words that all commands share. Nothing here writes.

* ``printer``: the object that the dispatcher installs for a spelling; this one is for people.
* ``references``: how a message names a command or a variable; the translation of a server's sentence.
* ``causes``: a failed request in plain words, from its code.
"""
