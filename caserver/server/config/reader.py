"""State that the sections of the configuration share while they are read: faults, warnings and ignored keys.

``servers``, ``listeners`` and the other section modules take their keys through ``ConfigReader.section``. A value with a
fault counts as its default, so that reading goes on and every fault is reported at once.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec import Struct, field

from caserver.common.settings.sources import Settings
from caserver.common.text.fields import Fault, Fields
from caserver.server.config.consul_keys import IGNORED, JOIN_KEYS, REFUSED, UNENFORCED

_UNENFORCED = "this limit of Consul is not enforced; `caserver help configuration` lists the limits that apply"


class ConfigReader(Struct):
    """One pass over the merged settings."""

    settings: Settings
    dev: bool
    hostname: str
    faults: list[Fault] = field(default_factory=list)
    ignored: list[str] = field(default_factory=list)  # dotted keys

    @property
    def warnings(self) -> list[str]:
        """Likely mistakes that do not keep a server from starting."""
        return self.settings.warnings

    @property
    def incomplete(self) -> bool:
        """Whether a file could not be read completely: a key may only seem to be missing."""
        return self.settings.incomplete

    def top(self) -> Fields:
        """Return the keys outside every table."""
        given = self.settings.values
        self.faults.extend(
            Fault(key, "not supported", remedy) for key, remedy in REFUSED.items() if given.get(key) is not None
        )
        return self.section("", given, skipped={*JOIN_KEYS, *REFUSED})

    def section(self, name: str, given: Mapping[str, object], *, skipped: Collection[str] = ()) -> Fields:
        """Return the keys of one table by its dotted name. Call ``done`` when all of them are read."""
        ignored = IGNORED.get(name, frozenset()).intersection(given)
        limits = ignored.intersection(UNENFORCED.get(name, ()))
        self.warnings.extend(f"{name}.{key}: {_UNENFORCED}" for key in sorted(limits))
        self.ignored.extend(f"{name}.{key}" if name else key for key in ignored - limits)
        kept = {key: each for key, each in given.items() if key not in ignored and key not in skipped}
        return Fields(kept, where=name, exact=True)

    def done(self, fields: Fields, *, strict: bool = True) -> None:
        """Take over the faults of ``fields`` and report its remaining keys as unknown: only as warnings unless ``strict``."""
        of_values = len(fields.faults)
        fields.finish()
        count = len(fields.faults) if strict else of_values
        self.faults.extend(fields.faults[:count])
        self.warnings.extend(map(str, fields.faults[count:]))
