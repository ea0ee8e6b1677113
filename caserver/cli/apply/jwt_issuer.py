"""The block ``jwt_issuer``: whether there are JWT-SVIDs, and their settings. Settings that it omits stay."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from math import ceil
from typing import TYPE_CHECKING, ClassVar, cast, get_args

from caserver.cli.apply.blocks import Block
from caserver.cli.apply.cluster import Cluster, Guard, Stored
from caserver.cli.apply.hcl import Table
from caserver.cli.apply.plan import Declared, Difference, Kind, Plan, Write, refused_at
from caserver.cli.calls import routes
from caserver.common.text.fields import go_duration, short_duration
from caserver.server.authority.jwts.settings import merged_settings
from caserver.server.operations.jwts import ChangeIssuer
from caserver.server.state.stored.jwt_issuer import PERIOD_MAX, PERIOD_MIN, TTL_MAX, TTL_MIN, Algorithm, JWTSettings
from caserver.server.state.stored.level_numbers import CAS_LEVEL

if TYPE_CHECKING:
    from caserver.common.answers.jwts import IssuerChange


class JWTIssuer(Kind[ChangeIssuer, JWTSettings]):
    """An issuer that is off counts as a missing object."""

    key = "jwt_issuer"
    is_named = False
    without_objects: ClassVar[Table] = {"enabled": False}

    def read(self, _name: str, block: Block) -> ChangeIssuer:
        """The block turns JWT-SVIDs on, unless it says otherwise."""
        fields = block.fields
        request = ChangeIssuer(
            enabled=fields.flag("enabled", default=True),
            url=fields.text("url"),
            ttl=ceil(fields.duration("ttl", 0, low=TTL_MIN, high=TTL_MAX)) or None,
            algorithm=cast("Algorithm | None", fields.text("algorithm", one_of=get_args(Algorithm))),
            rotation_period=ceil(fields.duration("rotation_period", 0, low=PERIOD_MIN, high=PERIOD_MAX)) or None,
        )
        with block.checking("url"):
            merged_settings(JWTSettings(), request)
        block.finish()
        return request

    def stored(self, cluster: Cluster) -> dict[str, Stored[JWTSettings]]:
        """Leave out the keys, which rotate by themselves."""
        issuer = _read(cluster)
        return {"": issuer} if issuer.value else {}

    def wanted(self, declared: Declared[ChangeIssuer], present: JWTSettings | None) -> JWTSettings | None:
        """Keep the settings that the block omits."""
        return merged_settings(present or JWTSettings(), declared.value) if declared.value.enabled else None

    def shown(self, value: JWTSettings) -> Table:
        """Show every setting."""
        return {
            "url": value.url,
            "ttl": short_duration(value.ttl),
            "algorithm": value.algorithm,
            "rotation_period": short_duration(value.rotation_period),
        }

    def plan(
        self,
        plan: Plan,
        differences: Sequence[Difference[ChangeIssuer, JWTSettings]],
        _: Mapping[str, Stored[JWTSettings]],
    ) -> None:
        """An older server has no plan, so its warnings come with the write."""
        (difference,) = differences
        send = partial(_send, plan.cluster, difference)
        guard = Guard(plan.cluster, difference.stored, partial(_read, plan.cluster))
        if plan.cluster.level >= CAS_LEVEL:
            with refused_at(difference.block):
                plan.warnings += send({"plan": "true"})
        plan.writes.append(Write(self.change(difference), lambda: send(guard.condition())))


def _read(cluster: Cluster) -> Stored[JWTSettings]:
    answer = cluster.read(routes.GET_CA_JWT_ISSUER)
    if not answer["Enabled"]:
        return Stored()
    ttl = int(go_duration(answer["TTL"]))
    period = int(go_duration(answer["RotationPeriod"]))
    return Stored(JWTSettings(answer["URL"], ttl, answer["Algorithm"], period), answer.get("Checksum", 0))


def _send(cluster: Cluster, difference: Difference[ChangeIssuer, JWTSettings], query: Mapping[str, str]) -> list[str]:
    """Change the issuer, and return the warnings."""
    before = difference.stored.value
    after = difference.wanted
    if after is None:
        return cluster.send(routes.DELETE_CA_JWT_ISSUER, query=query)["Warnings"]
    body: IssuerChange = {"TTL": short_duration(after.ttl), "RotationPeriod": short_duration(after.rotation_period)}
    if before is None or (before.url, before.algorithm) != (after.url, after.algorithm):  # only these cause warnings
        body["URL"] = after.url
        body["Algorithm"] = after.algorithm
    return cluster.send(routes.PUT_CA_JWT_ISSUER, body, query)["Warnings"]
