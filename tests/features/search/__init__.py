"""Tries every order of events on the real handlers, breadth first. ``tests/sim/README.md`` has the limits.

``search`` takes ``events`` from each of the ``situations``, and checks the ``rules`` after each one. The rules compare the
``signals`` of the ``cluster`` with the truth about the ``holders``, which the ``world`` knows. ``outline`` recognizes a known
state, and ``checkpoint`` returns to one.
"""
