"""Initializes a cluster: sets its level, its cluster ID, its trust domain and its first CA configuration, once.

The configuration comes from the settings file of the leader, or from an operator's request if that file is wrong. It must
work before it is stored: the provider is asked first. Until then the files can be corrected; later they have no effect.
"""

from __future__ import annotations

from functools import partial

import structlog
from msgspec import UNSET, structs

from caserver.common.awaiting import within
from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.text.fields import fault_text
from caserver.errors import (
    CaserverError,
    CommitUnknown,
    Conflict,
    Corrupt,
    InvalidConfig,
    ProviderRefused,
    ProviderUnavailable,
)
from caserver.health.faults import Fault
from caserver.pki.certificates import generated_names, load_certificate, uri_sans
from caserver.pki.operator_root import cluster_id_of_root, dns_name_faults
from caserver.pki.spiffe import cluster_id_from, signing_uri
from caserver.remedies import hang_up, outside, run
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.rotation.intent import check_index
from caserver.server.authority.rotation.plan import require_own_path
from caserver.server.authority.upgrade import raise_level
from caserver.server.authority.writes import Attempt, Submit, Write
from caserver.server.ca_settings.configuration import CAConfiguration, parse_update
from caserver.server.operations.ca import ChangeConfiguration
from caserver.server.providers.ports import Inspection
from caserver.server.replication.levels import common_level, require_level_for
from caserver.server.replication.log import Log, submit
from caserver.server.state.stored.commands import Initialize, InitializeWithDomain
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Reason, Refused

INSPECT_TIMEOUT = 30.0  # seconds

_log = structlog.get_logger("caserver.authority.initialization")


class Initialization:
    """Stores the first configuration."""

    def __init__(self, log: Log, *, keys: CAKeys, clock: Clock, entropy: Entropy) -> None:
        self._log = log
        self._keys = keys
        self._clock = clock
        self._entropy = entropy

    @property
    def is_done(self) -> bool:
        """Whether the cluster has a CA configuration."""
        return self._log.state.cluster_id is not None

    async def from_file(self, configuration: CAConfiguration) -> None:
        """Initialize the cluster with the configuration of this server's file, unless that is done."""
        if not self.is_done:
            await self._initialize(partial(submit, self._log), configuration, configuration.cluster_id)

    async def from_request(
        self, write: Write, request: ChangeConfiguration, file: CAConfiguration
    ) -> ChangeConfiguration:
        """Initialize the cluster with the configuration of a request, unless that is done.

        Return the request for the change that follows, which creates the root. Secrets that the request redacts
        come from ``file``.
        """
        if self.is_done:
            return request
        return await write.each_time(partial(self._decide, request, file))

    async def _decide(
        self, request: ChangeConfiguration, file: CAConfiguration, attempt: Attempt
    ) -> ChangeConfiguration:
        state = attempt.state
        if state.cluster_id is not None:
            return request
        update = parse_update(
            request.body.reveal(),
            self._keys.providers,
            stored=file,
            cluster_id=file.cluster_id,
            in_force=False,
        )
        check_index(state, request.cas, update.modify_index)
        if await self._initialize(
            attempt.submit, update.configuration, update.configuration.cluster_id or file.cluster_id
        ):
            return structs.replace(request, cas=None)  # the index is checked, and has changed now
        return request

    async def _initialize(self, propose: Submit, configuration: CAConfiguration, cluster_id: str | None) -> bool:
        """Return whether this configuration was stored; another one may have been first."""
        await raise_level(self._log, self._clock, common_level(self._log.leadership))
        require_level_for(self._log.state, self._log.leadership, configuration)
        chosen = configuration.trust_domain
        cluster_id, inspection = await (
            self._id_beside(configuration, chosen) if chosen else self._id_as_domain(configuration, cluster_id)
        )
        require_level_for(
            self._log.state, self._log.leadership, configuration, inspection.chain, inspection.root_pem or ""
        )
        for pem in filter(None, (*inspection.chain, inspection.root_pem)):
            if faults := dns_name_faults(pem, configuration.effective.leaf_domains):
                raise InvalidConfig(fault_text(faults))
        sealed_hmac_key = self._keys.token_key.generate(self._entropy)
        command = Initialize(
            at=epoch_seconds(self._clock),
            cluster_id=cluster_id,
            configuration=self._keys.sealed(configuration, self._entropy),
            sealed_hmac_key=sealed_hmac_key,
        )
        if chosen:
            command = InitializeWithDomain(**structs.asdict(command), trust_domain=chosen)
        try:
            result = await propose(command)
        except CommitUnknown:
            await self._log.barrier()
            if not self.is_done:
                raise
            return self._log.state.sealed_hmac_key == command.sealed_hmac_key
        if isinstance(result, Refused) and result.reason is not Reason.ALREADY_INITIALIZED:
            raise Conflict(f"the cluster was not initialized: {result.reason} {result.detail}".rstrip())
        _log.info("cluster initialized", cluster_id=self._log.state.cluster_id)
        return isinstance(result, Applied)

    async def _id_beside(self, configuration: CAConfiguration, chosen: str) -> tuple[str, Inspection]:
        """Return a new ID for a cluster with a chosen trust domain. Refuse the root of another cluster with that name."""
        cluster_id = cluster_id_from(self._entropy.bytes(16))
        inspection = await self._inspect(configuration, cluster_id)
        if configuration.custody.is_at_provider and inspection.root_pem and not self.is_done:
            root = load_certificate(inspection.root_pem)
            if generated_names(root.subject.public_bytes()) and signing_uri(chosen) in uri_sans(root):
                raise InvalidConfig(
                    f"TrustDomain: another cluster has generated the root at the provider for {chosen}, so both would "
                    "issue the same identities; use another root or name. To replace a lost cluster, start with "
                    "`-restore`, its backup and an empty data_dir instead"
                )
        return cluster_id, inspection

    async def _id_as_domain(self, configuration: CAConfiguration, given: str | None) -> tuple[str, Inspection]:
        """Return the ID of the new cluster: the given one, that in the URI of an existing root, or a new one.

        Clusters may share a root that one of them has generated; that must not give them the same identities.
        """
        cluster_id = (
            given or cluster_id_of_root(configuration.root_cert or "") or cluster_id_from(self._entropy.bytes(16))
        )
        inspection = await self._inspect(configuration, cluster_id)
        named = cluster_id_of_root("".join((*inspection.chain, inspection.root_pem or ""))) or cluster_id
        if named != cluster_id and not given and not (theirs := await self._inspect(configuration, named)).made_root:
            cluster_id, inspection = named, theirs
            if not self.is_done:
                require_own_path(inspection)
        elif named != cluster_id:
            _log.warning(
                "the root names another trust domain; to keep it, start anew with its ClusterID",
                of_root=named,
                cluster_id=cluster_id,
            )
        return cluster_id, inspection

    async def _inspect(self, configuration: CAConfiguration, cluster_id: str) -> Inspection:
        planned = CAState(cluster_id=cluster_id, chosen_domain=configuration.trust_domain or UNSET)
        provider = self._keys.provider(configuration, None, planned)
        try:
            return await within(self._clock, INSPECT_TIMEOUT, provider.inspect())
        except TimeoutError:
            raise ProviderUnavailable("the CA provider did not answer in time") from None


def start_fault(error: CaserverError | Corrupt, *, is_new: bool, has_acls: bool) -> Fault:
    """Return why the CA has not started. Until the CA is initialized, the files of the servers have its configuration."""
    fault = Fault.of("CATrouble", error)
    if not (is_new and isinstance(error, InvalidConfig | ProviderRefused | ProviderUnavailable)):
        return fault
    # With ACLs, commands need a token, and none exists yet.
    reload = hang_up("them") if has_acls else run("reload", to="apply it on each server")
    remedy = outside("correct ca_config in the files of all servers").then(reload)
    if isinstance(error, ProviderUnavailable) and fault.remedy:  # the leader tries again by itself
        remedy = fault.remedy.otherwise(remedy, "if a setting is wrong")
        return fault._replace(reason=f"{fault.reason}\nthe CA is not initialized", remedy=remedy)
    return Fault("CATrouble", f"{error}\nthe CA is not initialized", remedy)
