"""Help, the manual, and completion in shells.

* ``overview``: the lists of commands, and suggestions after a typing error.
* ``help``: renders a page of the manual in the terminal.
  ``completion``: the scripts for shells, and the words that they offer.
"""
