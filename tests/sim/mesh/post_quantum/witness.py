"""The further invariants of a mesh that goes to ML-DSA and back.

* unannounced: no program has a chain with ML-DSA while another one lacks ML-DSA, unless the operator has overridden the
  refusal of that one, or a plan has listed it as unchecked.
* accused: a trial lists no program with ML-DSA as refusing.
* granted: after the recovery, each leaf has the granted type of key.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from caserver.server.state.machine.claims import grants_of, key_types_of
from caserver.server.state.stored.commands import RestoreCommit
from tests.sim.mesh.post_quantum.services import Library, Program, has_mldsa, key_type
from tests.sim.mesh.verifiers import from_pem
from tests.sim.mesh.witness import Witness


class MLDSAWitness(Witness):
    def __init__(self, world) -> None:
        super().__init__(world)
        self._excuses: dict[str, str] = {}  # by service: why it may meet ML-DSA
        self.is_trying = False  # a change may be in force before the operator has its plan

    @property
    def programs(self) -> list[Program]:
        return [each for host in self._world.hosts for each in host.programs.values()]

    @property
    def lacking(self) -> list[Program]:
        return [each for each in self.programs if each.library is not Library.NEW]

    @property
    def is_classical(self) -> bool:
        """Whether no program has a chain with ML-DSA, and the next leaves have none."""
        root = self._world.cluster.machine.state.active_root
        chains = [from_pem("".join((root.pem, *root.intermediates))), *(each.loaded.chain for each in self.programs)]
        return not any(map(has_mldsa, chains))

    def excuse_all(self, reason: str) -> None:
        self._excuses = dict.fromkeys((each.name for each in self.programs), reason) | self._excuses

    def forget_excuses(self) -> None:
        self._excuses.clear()

    def tried(self, trial: Mapping[str, Any], *, is_made: bool) -> None:
        """Take the result of a trial, and whether the change was made."""
        refusing, unchecked = ({each["Service"] for each in trial[name]} for name in ("Refusing", "Unchecked"))
        self._world.note(f"== the trial lists {sorted(refusing)} as refusing, and {sorted(unchecked)} as unchecked")
        able = {each.name for each in self.programs if each.library is Library.NEW}
        self._world.check("accused", able & refusing and f"{sorted(able & refusing)} have ML-DSA")
        if is_made:
            if "(unknown)" in unchecked:
                unlisted = {each.name for each in self.programs} - {*trial["Accepting"]}
                self._excuses |= dict.fromkeys(unlisted, "the plan says that holders are unknown")
            self._excuses |= dict.fromkeys(unchecked, "the plan lists a program as unchecked")
            self._excuses |= dict.fromkeys(refusing, "the operator has overridden a refusal")

    def committed(self, command: Any) -> None:
        super().committed(command)
        if (command is None or isinstance(command, RestoreCommit)) and any(map(key_type, self.roots)):
            self.excuse_all("a restore brings an ML-DSA root back")

    def forget(self, host) -> None:
        super().forget(host)
        if any(held and has_mldsa(held.chain) for held in map(host.in_files, host.services)):
            self.excuse_all("an older disk has files with ML-DSA")

    def look(self) -> None:
        super().look()
        world = self._world
        holder = next((each for each in self.programs if each.loaded and has_mldsa(each.loaded.chain)), None)
        for each in () if self.is_trying else self.lacking:
            if holder and (excuse := self._excuses.get(each.name)):
                world.counts[f"exempt: {excuse}"] += 1
            else:
                world.check("unannounced", holder and f"{each} lacks ML-DSA, and meets the chain of {holder}")

    def check_grants(self) -> None:
        super().check_grants()
        state = self._world.cluster.machine.state
        own, default = key_types_of(grants_of(state)), state.configuration.stored.effective.leaf_key_type
        for each in self.programs:
            is_possible = key_type(from_pem(state.active_root.pem)[0]) and "pkcs12_password_file" not in each.further
            wanted = (is_possible and own.get(each.name, default)) or "ec"
            found = key_type(each.host.in_files(each.name).chain[0]) or "ec"
            self._world.check("granted", found != wanted and f"{each} has an {found} key, not {wanted}")
            self._world.counts[f"leaves with an {found} key"] += 1
