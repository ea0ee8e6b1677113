"""The command line.

``caserver.commands`` names the module of each command. Imports go down this list.

* ``dispatch``: finds the command, chooses the printer of its spelling, and sets the exit code; begin there.
  ``ending``: ends the process safely while a thread still runs.
* ``released/``: the frozen output of the long spellings, such as ``connect ca rotate``.
* ``secret/``: changes, seals and imports the cluster secret. ``setup/``: ``init``, ``install`` and ``uninstall``.
* ``storage/``: ``backup``, ``restore``, ``recover``, ``migrate`` and ``audit verify``.
* ``programs/``: ``server``, ``workload``, ``signer``, ``validate`` and ``reload``.
* ``apply/``: ``apply`` and ``export``. ``page/``: ``ui``.
* ``access/``: tokens, policies, logins, hosts and ``review``.
* ``ca/``: ``status``, ``doctor``, ``rotate``, ``revoke``, and the commands for roots, leaves, services and partners.
* ``cluster/``: the list of servers, ``upgrade``, and the keys in use. ``manual/``: help and completion.
* ``files/``: the files that commands read and write. ``calls/``: address, token, requests and retries.
* ``printers/``: tables, JSON, colour and progress. ``frame/``: flags and failures.
  ``wording/``: the words that all commands share.

This wing may import all others. A command loads only its own module (``frame.verbs``), and the server or a host's
program only when it runs them.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence

# Before the slow imports: configuration tools send a reload right after the start. Every entry point imports this module.
if sys.argv[1:2] in (["server"], ["agent"], ["workload"]):
    from caserver.common.net.service_manager import hold_reloads

    hold_reloads()


def main(arguments: Sequence[str] | None = None, environ: Mapping[str, str] | None = None) -> int:
    """Run one command; ``arguments`` without the program's name."""
    if arguments is not None:
        return _run(arguments, environ)
    # The process is ours. Reloads are held before any other module loads.
    from caserver.cli.ending import run_as_process  # noqa: PLC0415
    from caserver.cli.frame.garbage import collect_rarely  # noqa: PLC0415

    collect_rarely()
    return run_as_process(lambda: _run(sys.argv[1:], environ))


def _run(arguments: Sequence[str], environ: Mapping[str, str] | None) -> int:
    from caserver.cli.dispatch import run  # noqa: PLC0415 - loads faster after ``collect_rarely``

    return run(list(arguments), os.environ if environ is None else environ)
