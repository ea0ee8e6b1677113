"""Every decision of a client about its roots and leaves, as pure functions.

Begin with ``step``.

* ``step``: the next memory after an event. ``answer``: a server's roots as a value.
  ``clocks``: copes with wrong clocks.
* ``roots``: which roots are trusted; refuses another CA or a removed root.
  ``bundles``: the same for partners and keys of JWT-SVIDs.
* ``leaves``: when a leaf is renewed, and when the new one is used. ``chains``: which chain is presented.
* ``stored``: what is recalled after a restart. ``trust``: the format of the state file.
"""
