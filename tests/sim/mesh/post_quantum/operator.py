"""An operator who reads the result of each trial, and the changes that lead to ML-DSA and back."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from caserver.client.client import Answer, ClientError, UnexpectedResponse
from tests.sim.mesh.changes import Change
from tests.sim.mesh.operator import Operator
from tests.sim.mesh.post_quantum.services import Library

CONFIGURATION = "/v1/connect/ca/configuration"
_LINE = re.compile(r"^  (accept|refuse|unchecked) +(.*)$", re.MULTILINE)
_ATTEMPTS = 4


def trial_in(text: str) -> dict[str, Any] | None:
    """Read the lines about a trial, as a person does."""
    if not (lines := _LINE.findall(text)):
        return None
    found = {
        name: [{"Service": re.split("[ :]", rest)[0]} for first, rest in lines if first == title]
        for name, title in (("Refusing", "refuse"), ("Unchecked", "unchecked"))
    }
    return found | {"Accepting": lines[0][1].split(", ")}


class MLDSAOperator(Operator):
    def change(self, verb: str, root: str = "", *, force: bool = False, now: bool = False) -> None:
        if verb == "undo" and not (root or force):  # it may lead to ML-DSA
            self.insist("PUT", "/v1/connect/ca/undo")
        else:
            super().change(verb, root, force=force, now=now)

    def configure(self, **settings: object) -> None:
        self.insist("PATCH", CONFIGURATION, {"Config": settings})

    def insist(self, method: str, path: str, body: object = None) -> None:
        """Repeat a change that its trial stops: accept unchecked services, and upgrade or override those that refuse."""
        world, overridden, query = self._world, set[str](), dict[str, str]()
        for _ in range(_ATTEMPTS):
            if (trial := self.attempt(method, path, body, query)) is None:
                return
            refusing = {each["Service"] for each in trial["Refusing"]}
            for each in (each for each in world.witness.lacking if each.name in refusing - overridden):
                if world.chance.random() < world.plan.overrides:
                    world.event("the operator overrides a refusal")
                    overridden.add(each.name)
                else:
                    world.event("the operator upgrades a program")
                    each.library = Library.NEW
            query = {"allow-unchecked": "true"} | (
                {"allow-refusal": ",".join(sorted(overridden))} if overridden else {}
            )
        raise ClientError("each trial has stopped the change")

    def attempt(self, method: str, path: str, body: object, query: Mapping[str, str]) -> dict[str, Any] | None:
        """Return the trial that has stopped a change; None if the change is made."""
        witness, answer = self._world.witness, None
        witness.is_trying = True
        try:
            answer = self.call(method, path, body, **query)
        except ClientError as exc:
            is_answer = isinstance(exc, UnexpectedResponse)
            if is_answer and (trial := trial_in(exc.text)):
                witness.tried(trial, is_made=False)
                return trial
            if query and not (is_answer and exc.status < 500):
                witness.excuse_all("the operator has allowed unchecked services, and the plan is lost")
            raise
        finally:
            witness.is_trying = False
        self._read(answer)
        return None

    def _read(self, answer: Answer) -> None:
        if trial := trial_in("\n".join(answer.json()["Effects"])):
            self._world.witness.tried(trial, is_made=True)


def mldsa_root(world) -> None:
    world.operator.configure(PrivateKeyType="mldsa", PrivateKeyBits=world.chance.choice((44, 65, 65, 87)))


def mldsa_leaves(world) -> None:
    if world.cluster.machine.state.active_root.key_type != "mldsa":
        mldsa_root(world)
        world.pass_time(world.chance.choice((0, 5, 45)))
    world.operator.configure(LeafKeyType=world.chance.choice(("mldsa-44", "mldsa-65")))


def grant_key_type(world) -> None:
    service = world.chance.choice(world.witness.programs).name
    key_type = world.chance.choice(("", "ec", "mldsa-44", "mldsa-87"))
    world.operator.insist("PUT", f"/v1/connect/ca/service/{service}", {"KeyType": key_type})


def classical_leaves(world) -> None:
    world.operator.configure(LeafKeyType="ec")


def classical_root(world) -> None:
    world.operator.configure(PrivateKeyType="ec", PrivateKeyBits=256)


CHANGES: tuple[Change, ...] = (
    *(mldsa_root, mldsa_leaves, mldsa_leaves, grant_key_type, grant_key_type),
    *(classical_leaves, classical_root, classical_root),
)
