"""Everything that writes to the terminal.

Begin with ``output``.

* ``output``: messages, warnings and tables, with control characters escaped.
  ``streams``: handles output that cannot be written.
* ``results``: one result, as text or JSON. ``lists``: one line for each item, with short IDs.
* ``colour``: when colour is used. ``states``: the colours of the states of holders.
  ``progress``: the display that is redrawn in place.
"""
