"""What every command is made of: its flags, its row in the table, and its waits.

Begin with ``flags``.

* ``flags``: declares a command, parses its flags, and makes its help.
  ``verbs``: finds and loads the command of a spelling.
* ``durations``: the flags for timeouts. ``names``: the flags that grant DNS names and addresses.
* ``stray_arguments``: the unexpected arguments of which a released spelling only warns.
* ``failures``: a failed action with its cause, and usage errors.
* ``own_flags``: gives an advised command the user's flags that reach the servers.
* ``waiting``: the clock and the pauses. ``garbage``: saves time by collecting garbage rarely.
"""
