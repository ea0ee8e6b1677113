"""The public HTTP API. A request passes ``http``, ``serving``, ``routes`` and ``handlers``, in this order."""
