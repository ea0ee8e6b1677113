"""A mesh that goes to ML-DSA and back."""

from __future__ import annotations

import re

from tests.sim.mesh import world
from tests.sim.mesh.plan import Episode
from tests.sim.mesh.post_quantum.operator import MLDSAOperator
from tests.sim.mesh.post_quantum.plan import MLDSAPlan
from tests.sim.mesh.post_quantum.services import Library, Program
from tests.sim.mesh.post_quantum.witness import MLDSAWitness

# Hashes over a random signature: the digest of the roots, and the ID of a root or its beginning, also in a query.
_ROOT_ID = re.compile(r"(?<=digest=)[0-9a-f]+|\b[0-9a-f]{2}(?:(?::|%3A)[0-9a-f]{2}){3,}")
_ROOTS = re.compile(r"(?<=\()[0-9a-f]{4}(?:, [0-9a-f]{4})+(?=\))")  # a bundle, which is sorted by these IDs


class MLDSAWorld(world.World):
    witness_kind, service_kind = MLDSAWitness, Program
    plan: MLDSAPlan
    witness: MLDSAWitness

    def __init__(self, *args) -> None:
        super().__init__(*args)
        self.operator = MLDSAOperator(self)
        self._install()

    def _install(self) -> None:
        for each in self.witness.programs:
            each.library = self.plan.libraries.get(each.name, Library.NEW)

    def note(self, text: str) -> None:
        """Leave out the IDs of roots and their order, so that a seed always gives the same trace."""
        text = _ROOTS.sub(lambda found: ", ".join(sorted(found[0].split(", "))), text)
        super().note(_ROOT_ID.sub("ID", text))

    def _disturb(self, episode: Episode) -> None:
        """Once the mesh is back, the old programs return, and the next change needs a new consent."""
        if self.witness.is_classical:
            self.witness.forget_excuses()
            self._install()
        super()._disturb(episode)


def simulate(plan: MLDSAPlan, parts: world.Parts | None = None) -> world.Report:
    """Run one plan."""
    return world.simulate(plan, parts, MLDSAWorld)
