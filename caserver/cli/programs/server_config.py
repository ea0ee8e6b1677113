"""Reads and checks the configuration of a server, for every command that needs it."""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

from msgspec import structs

from caserver.cli.frame.flags import Parsed, UsageError
from caserver.cli.programs.server_flags import SERVER_FLAGS
from caserver.common.environment import SystemClock, SystemEntropy
from caserver.common.file_types import exists
from caserver.common.text.fields import Fault, FaultyConfig, fold
from caserver.pki.spiffe import cluster_id_from
from caserver.server.ca_settings.configuration import in_spelling_of, parse_initial
from caserver.server.config.agent_config import AgentConfig, ConnectSettings
from caserver.server.config.listener_tls import check_files
from caserver.server.providers.builtin.factory import initial_root_faults
from caserver.server.providers.registry import config_formats
from caserver.server.raft.storage.data_dir import cluster_of


def load(
    parsed: Parsed,
    environ: Mapping[str, str],
    extra: Sequence[str] = (),
    *,
    initialized: bool = False,
    check_expiry: bool = False,
) -> AgentConfig:
    """Read the configuration from flags, files (``extra`` are the last ones) and environment; InvalidConfig for faults.

    The CA configuration must be able to initialize a cluster, unless it is ``initialized`` already. ``check_expiry``
    includes the validity period of the root, which an old cluster still has in its files.
    """
    flags = {
        flag.key: parsed.given[flag.name]
        for _, group in SERVER_FLAGS
        for flag in group
        if flag.key and flag.name in parsed.given
    }
    if flags.get("config_format", "hcl") not in ("hcl", "json"):
        raise UsageError("-config-format must be either 'hcl' or 'json'")
    return AgentConfig.load(
        [*parsed.texts("config-file"), *extra],
        flags=flags,
        environ=environ,
        hostname=socket.gethostname(),
        check_ca=partial(_check_ca, environ=environ, initialized=initialized, check_expiry=check_expiry),
        check_tls=check_files,
    )


def load_to_run(parsed: Parsed, environ: Mapping[str, str]) -> AgentConfig:
    """Read the configuration of a server that is about to start.

    If its cluster is initialized, faults of the configured root and key are only warnings: they have no effect any more.
    """
    extra = parsed.arguments
    try:
        return load(parsed, environ, extra)
    except FaultyConfig as exc:
        config = load(parsed, environ, extra, initialized=True)
        cluster_id = None if config.data_dir is None else cluster_of(config.data_dir)
        if cluster_id is None:
            raise
        remark = f"ignored, because cluster {cluster_id} is initialized already"
        faults = [replace(fault, remedy="") for fault in exc.faults]
        return structs.replace(config, warnings=(*config.warnings, *(f"{fault} ({remark})" for fault in faults)))


def _check_ca(connect: ConnectSettings, *, environ: Mapping[str, str], initialized: bool, check_expiry: bool) -> None:
    """Raise InvalidConfig if ``ca_config`` is wrong or cannot initialize a cluster."""
    spare_id = cluster_id_from(SystemEntropy().bytes(16))
    formats = config_formats(environ, connect.file_dir)
    configuration = parse_initial(connect.ca_provider, connect.ca_config, formats)
    found = []
    if not initialized:
        now = SystemClock().now()
        found = initial_root_faults(configuration, now=now, spare_id=spare_id, check_validity=check_expiry)
    for key, name in configuration.settings.files.items():
        if connect.file_dir is not None and not exists(connect.file_dir / name):
            found.append(Fault(key, f'there is no "{name}" in {connect.file_dir}', "create it on every server"))
    if found:
        spelled = {fold(key): key for key in connect.ca_config}
        named = [replace(each, field=f"ca_config.{spelled.get(fold(each.field), each.field)}") for each in found]
        raise FaultyConfig(in_spelling_of(connect.ca_config, named, formats[configuration.provider]))
