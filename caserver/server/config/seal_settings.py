"""The ``cluster_secret_seal`` table: the commands that seal and open the cluster secret. Reading it runs none of them."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from caserver.common.settings import sources
from caserver.common.text.fields import Fault, Fields, Secret
from caserver.common.text.values import Misread, Warn
from caserver.errors import InvalidConfig
from caserver.server.config.known_keys import DEFAULTS, KEYS
from caserver.server.config.reader import ConfigReader
from caserver.server.keys.sealed_secret.lines import is_sealed
from caserver.server.keys.sealed_secret.sealing import BLOCK, NO_COMMANDS, Sealing

COMMANDS = ("seal_with", "open_with")
TIMEOUT: float = DEFAULTS[f"{BLOCK}.timeout"]
CHECK_INTERVAL: float = DEFAULTS[f"{BLOCK}.check_interval"]
_NO_FILE = re.compile(rf"{sources.PREFIX}\w+|flag|-hcl( \(number \d+\))?")


class MissingBlock(Fault):
    """The secret is sealed, and no command opens it."""


def concerns_secret(fault: Fault, *, is_sealed: bool) -> bool:
    """Return whether a fault would keep the next start from opening a sealed secret; ``is_sealed`` is about this start."""
    key = "cluster_secret" if is_sealed else BLOCK
    return key in fault.field or isinstance(fault, MissingBlock)


def read_sealing(reader: ConfigReader, given: Mapping[str, object], data_dir: Path | None) -> Sealing | None:
    """Read the table; None if it names no command."""
    fields = reader.section(BLOCK, given)
    timeout = fields.duration("timeout", TIMEOUT, low=0.1, high=300.0)
    check_interval = fields.duration("check_interval", CHECK_INTERVAL, low=1.0)
    if not any(map(fields.has, COMMANDS)):
        reader.done(fields)
        return None
    origins = {key: re.sub(r":\d+$", "", reader.settings.origins.get((BLOCK, key), "")) for key in COMMANDS}
    for key, origin in origins.items():
        if _NO_FILE.fullmatch(origin):
            fields.fault(key, "only a file may name this command", "move it into the configuration file of this server")
    sealing = Sealing(
        seal_with=_command(reader, fields, "seal_with"),
        open_with=_command(reader, fields, "open_with"),
        timeout=timeout,
        check_interval=check_interval,
        sources=tuple(dict.fromkeys(Path(each).absolute() for each in origins.values())),
        data_dir=data_dir,
    )
    reader.done(fields)
    return sealing


def _command(reader: ConfigReader, fields: Fields, key: str) -> tuple[str, ...]:
    given, known = fields.texts(key), len(fields.faults)
    try:
        words = command_of(
            given[0] if isinstance(fields.raw(key), str) else given,
            lambda text: reader.warnings.append(f"{BLOCK}.{key}: {text}"),
        )
    except Misread as exc:
        fields.fault(key, str(exc))
        return ()
    if not words and len(fields.faults) == known and not reader.incomplete:
        fields.fault(key, "missing", "give both seal_with and open_with, as `caserver help sealed-secret` shows")
    return words


def command_of(given: str | Sequence[str], warn: Warn) -> tuple[str, ...]:
    """Return the words of a command; Misread. Its program may be missing: a starting server waits for it."""
    from caserver.common.programs import split_command, variable_problem  # noqa: PLC0415 - only a sealed secret needs it

    words = split_command(given, warn)
    problem = variable_problem(words[0]) if words else ""
    if words and "/" in words[0] and not os.path.isabs(words[0]):  # noqa: PTH117 - a text
        raise Misread(problem or f"{words[0]} depends on the working directory; give the whole path")
    if problem:  # a server may start without this command, such as with a plain secret
        warn(problem)
    return words


def check_secrets(reader: ConfigReader, lines: Sequence[Secret], sealing: Sealing | None) -> None:
    """Refuse sealed secrets without commands, and commands without a secret."""
    if reader.incomplete:
        return
    if sealing is None and any(map(is_sealed, lines)):
        reader.faults.append(MissingBlock("cluster_secret", NO_COMMANDS))
    if sealing is not None and not (lines or reader.settings.values.get("cluster_secret_file")):
        remedy = (
            "name its file in cluster_secret_file; a single server first moves the file cluster_secret out of data_dir"
        )
        reader.faults.append(Fault(BLOCK, "there is no secret to seal", remedy))


def sealing_in(file: Path) -> Sealing | None:
    """Return only the commands in the settings of a server, whose other paths may be on another machine; InvalidConfig."""
    settings = sources.gather([str(file)], flags={}, environ={}, keys=KEYS)
    if BLOCK not in settings.values and not (settings.incomplete and BLOCK.encode() in file.read_bytes()):
        return None
    reader = ConfigReader(settings, dev=False, hostname="")
    top = Fields(settings.values, exact=True)
    data_dir = top.text("data_dir")
    sealing = read_sealing(reader, top.mapping(BLOCK), Path(data_dir) if data_dir else None)
    if faults := [*settings.faults, *map(settings.located, reader.faults)]:
        raise InvalidConfig("\n".join(map(str, faults)))
    return sealing
