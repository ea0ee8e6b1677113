"""Code that more than one program needs: text, settings files, sockets, telemetry and the clock.

Nothing here decides trust.

* ``text/``: parses values, PEM and JSON. ``settings/``: reads and merges settings files.
  ``net/``: listeners and proxies. ``telemetry/``: logs and metrics.
* ``notes``: a step or warning with its code and values. ``note_codes``: the list of these codes.
  ``former_sentences/``: derives codes for older servers. ``answers/``: the generated types of the API's documents.
* ``problems``: the values of a problem, and the kinds of things that expire.
* ``join_string``: the format of join strings and machine strings. ``key_types``: the types and curves of keys.
  ``joining_again``: the remedies for a host that needs a new key.
* ``holder_names``: the short name of a holder.
  ``holder_times``: how long programs get to load new files. ``host_times``: when a host counts as silent.
  ``pod_times``: the lifetimes and renewal of a pod's leaf.
* ``files``: writes atomically, and sets foreign files aside. ``file_marks``: marks our own. ``byte_locks``: locks a directory.
  ``memory_file``: files without a disk. ``file_remedies``: the remedy for each error of a write.
  ``file_types``: says what is at a path.
* ``programs``: parses a command of the operator. ``command_output``: runs it within limits.
  ``systems``: refuses a wrong operating system.
* ``environment``: the clock and randomness. ``workers``: threads. ``lane``: their share for slow work.
  ``awaiting``: timeouts on the event loop. ``long_work``: does not hold that loop.
  ``backoff``: the pauses between retries.

This wing may import only ``errors``.
"""
