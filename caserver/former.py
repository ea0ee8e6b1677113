"""The former paths of modules that programs of earlier releases use.

Only ``caserver.client`` and ``caserver.errors`` are public. Any other module can move without a row here, unless a server
starts it as a child process.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

# Former path -> present path.
MODULES = {
    "caserver.client.algorithm_health": "caserver.health.algorithms",
    "caserver.client.ca_health": "caserver.health.cluster",
    "caserver.client.files": "caserver.common.files",
    "caserver.client.holder_health": "caserver.health.holders",
    "caserver.client.join_string": "caserver.common.join_string",
    # During an upgrade, a running server starts its children from the new files, by the paths of its own release.
    "caserver.agent.check_process": "caserver.server.daemon.check_process",
    "caserver.providers.pkcs11.module": "caserver.server.providers.pkcs11.module",
}
# Former path -> a name that the present module lacks -> the present path and name.
NAMES = {
    "caserver.client.holder_health": {"AGENT_PAUSE": ("caserver.common.holder_times", "PAUSE")},
    "caserver.client.join_string": {"read_join": ("caserver.client.join_file", "read_join")},
}


class FormerPaths:
    """The last finder in ``sys.meta_path``. Python asks it only for modules that have no file."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        """Return how to load a former path or one of its packages; None for any other module."""
        if name not in MODULES:
            is_package = any(former.startswith(f"{name}.") for former in MODULES)
            return ModuleSpec(name, None, is_package=True) if is_package else None
        from importlib.util import find_spec  # noqa: PLC0415 - loads slowly, and only former programs need it

        present = find_spec(MODULES[name])
        return present and ModuleSpec(name, _Alias(present), origin=present.origin)  # type: ignore[arg-type]  # importlib.abc loads slowly


class _Alias:
    """Loads the present module in place of the former one, so that both paths give the same object."""

    def __init__(self, present: ModuleSpec) -> None:
        self._present = present

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        """Replace the empty ``module`` that Python has made. The import then returns the entry in ``sys.modules``."""
        present = sys.modules[module.__name__] = import_module(self._present.name)
        for name, (path, present_name) in NAMES.get(module.__name__, {}).items():
            setattr(present, name, getattr(import_module(path), present_name))

    def get_code(self, _name: str) -> CodeType:
        """Serve ``python -m``."""
        code: CodeType = self._present.loader.get_code(self._present.name)  # type: ignore[union-attr]
        return code
