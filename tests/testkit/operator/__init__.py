"""An operator who knows nothing but the output of commands, and obeys it.

``reading`` finds the advice in a text. ``obeying`` follows it. ``simulated``, ``with_vault`` and ``real`` are the
places where the operator works, and ``terminal`` runs the commands there.
"""
