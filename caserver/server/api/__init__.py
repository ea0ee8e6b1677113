"""The public HTTP API. A request passes ``http``, ``serving``, ``routes`` and ``handlers``, in this order.

* ``http/``: connections and their limits. ``serving/``: routing, the check of the token, and headers.
* ``routes/``: every path with its permission; begin there. ``route``: the form of one such row.
* ``handlers/``: what each route does. ``call``: the request as a handler sees it. ``documents/``: the JSON bodies.
* ``options``: query parameters, and where the token is read from. ``status``: the HTTP status and text of each error.
* ``freshness``: stale and consistent reads, and blocking queries. ``shared_waits``: lets equal queries share one task.
* ``signs``: signs of life during a long query. ``leader_watch``: ends the queries of a server that has lost its leader.
* ``contacts``: counts a waiting query as a connected holder, or makes its agent log in.
  ``consent``: the parameters that override a trial of ML-DSA. ``cas``: the parameter of a conditional write.
* ``checks/``: the verdict on health. ``metrics``: collects the values of the metrics.
  ``page_files``: loads the files of the page.
"""
