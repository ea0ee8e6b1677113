"""The way from a request to its answer: find the route, check the caller, call the handler.

Begin with ``responder``.

* ``server``: opens the public listeners. ``responder``: checks token and permission, and calls the handler.
* ``routing``: matches and redirects paths. ``plan``: the checks that need only the head of a request.
* ``responses``: headers, gzip and the form of error answers.
  ``leaf_refusal``: refuses new leaves early during an overload.
"""
