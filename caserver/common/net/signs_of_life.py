"""The names on which servers and clients agree for signs of life.

A sign of life is an interim answer, ``100 Continue`` with a ``Date``, during a long blocking query for the roots. It means that
the answer would now be the same as the last one.
"""

# In the header Connection of a query. A proxy removes it, and so the server learns that signs may not arrive.
OPTION = "caserver-signs"
DIGEST = "X-Caserver-Digest"  # beside the roots; it changes with each fact in the answer
# Seconds. Signs and routine logins fall on its multiples, because a server spends more on waking than on one of them.
BEAT = 5.0
