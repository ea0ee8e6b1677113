"""The verb ``init``: write the files of a new cluster, one folder for each server."""

from __future__ import annotations

import ipaddress
import json
import os
import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.agent import listed
from caserver.cli.flags import Command, CommandFailed, Flag, Parsed, Takes, UsageError, options
from caserver.cli.output import complain, say
from caserver.config.addresses import is_host, is_loopback
from caserver.errors import InvalidConfig
from caserver.quoting import printable

if TYPE_CHECKING:
    from caserver.config.agent_config import AgentConfig

_ENV, _CA, _TOKEN = "admin.env", "https-ca.pem", "management.token"
_SETTINGS = (
    Flag("datacenter", "Name of the datacenter, a part of every SPIFFE ID. The default is dc1.", key="datacenter"),
    Flag("name", "Further name for HTTPS, such as that of a load balancer.", takes=Takes.VALUES, key="tls.names"),
    Flag("https-port", "Port of the API. The default is 8501.", placeholder="port", key="ports.https"),
    Flag("http-port", "Port of the API on loopback. The default is 8500.", placeholder="port", key="ports.http"),
    Flag("server-port", "Port for Raft. The default is 8300.", placeholder="port", key="ports.server"),
    Flag("forward-port", "Port for forwarded requests. The default is 8303.", placeholder="port", key="ports.forward"),
)
_AGENT = """\
# Server {name}. `caserver help configuration` explains all settings.
node_name           = "{name}"
datacenter          = "{config.datacenter}"
data_dir            = "${{dir}}/data"
cluster_secret_file = "${{dir}}/cluster_secret"

# All servers, the same on each of them.
{peers}

# Other servers connect to bind_addr, and clients to HTTPS. "0.0.0.0" is all of IPv4, "::" all of IPv6.
bind_addr = "{listen}"
addresses {{ https = "{listen}", http = "{local}" }}
ports     {{ https = {config.ports.https}, http = {config.ports.http} }}

# The server issues and renews its HTTPS certificate. Add the names of a load balancer.
tls {{ auto = true, names = {names} }}

# Requests need a token. The first one is also in management.token.
acl {{
  enabled        = true
  default_policy = "deny"
  tokens {{ initial_management = "{token}" }}
}}

connect {{ enabled = true }}
audit   {{ file = "${{dir}}/audit.log" }}

# Hourly backups. Copy them to another machine, and keep the cluster secret in a third place.
snapshot {{ dir = "${{dir}}/backups" }}
"""


def _servers(arguments: Sequence[str], faults: list[str]) -> dict[str, str]:
    """Return the addresses by name, and add the faults that the checks of a configuration do not find."""
    servers: dict[str, str] = {}
    for each in arguments:
        name, _, given = each.partition("=")
        address = given.removeprefix("[").removesuffix("]").removesuffix(".").lower()
        is_usable = is_host(address) and "%" not in address
        with suppress(ValueError):
            ip = ipaddress.ip_address("127.0.0.1" if address == "localhost" else address)
            ip = getattr(ip, "ipv4_mapped", None) or ip
            address, is_usable = str(ip), is_usable and not (ip.is_multicast or str(ip).startswith("fe80:"))
        if name.lower() in (_ENV, _CA, _TOKEN):
            faults.append(f"{each}: init writes a file with this name; choose another one")
        if name.lower() in map(str.lower, servers):
            faults.append(f"{each}: the name is repeated; give each server its own, not only in another case")
        if not given:
            faults.append(f"{each}: no address; write NAME=ADDRESS, such as ca1=10.0.0.1")
        elif not is_usable:
            faults.append(f"{each}: not an address; give an IP address or DNS name, and set ports with the flags")
        elif address in servers.values():
            faults.append(f"{each}: the address is repeated; on one machine, use 127.0.0.1, 127.0.0.2 and 127.0.0.3")
        servers.setdefault(name, address)
    if len({is_loopback(each) for each in servers.values() if is_host(each)}) > 1:
        local = ", ".join(filter(is_loopback, servers.values()))
        faults.append(f"{local}: other machines cannot reach loopback; use it for all servers or for none")
    return servers


def _checked(parsed: Parsed, secret: str) -> AgentConfig:
    """Return the settings that all servers share; CommandFailed with every fault."""
    from caserver.config.agent_config import AgentConfig  # noqa: PLC0415 - loads the certificate library

    faults: list[str] = []
    servers = _servers(parsed.arguments, faults)
    # An address with a fault gets a substitute, so that the fault is reported once and the name is still checked.
    peers = {
        name: {"address": each if is_host(each) and each not in [*servers.values()][:place] else f"server{place}"}
        for place, (name, each) in enumerate(servers.items())
    }
    flags: dict[str, object] = {each.key: parsed.given[each.name] for each in _SETTINGS if each.name in parsed.given}
    faults += [f"-{name}: no value; give one, or remove the flag" for name, each in parsed.given.items() if each == ""]
    faults += [f"{key}: -1 is not a port; give a port number" for key, each in flags.items() if each == "-1"]
    flags |= {"peer": peers, "tls.auto": True, "cluster_secret": secret, "data_dir": "/var/lib/caserver"}
    try:
        config = AgentConfig.load([], flags=flags, environ={}, hostname=next(iter(servers)))
    except InvalidConfig as exc:
        lines = (line.removeprefix("flag: ") for line in exc.detail.splitlines())
        faults += [line for line in lines if not line.startswith("node_name")]  # follows from the fault of a peer
    if faults:
        text = re.sub(r"(?m)^peer\.", "", "\n".join(map(printable, faults))).replace(
            ", or -1 to turn the listener off", ""
        )
        for each in _SETTINGS:
            text = re.sub(rf"(?m)(^|is also ){each.key}\b", rf"\1-{each.name}", text)
        raise CommandFailed(listed("Nothing was written:", InvalidConfig(text)))
    return config


def _files(config: AgentConfig, names: Sequence[str], out: Path, token: str) -> dict[str, str]:
    """Return the texts of all files, by their paths in ``out``."""
    from caserver.internode.https_ca import HttpsCA  # noqa: PLC0415 - as above
    from caserver.internode.keyring import Keyring, decode_secret  # noqa: PLC0415

    secret, files = config.cluster_secrets[0].reveal(), {}
    ports = f"server_port = {config.ports.server}, forward_port = {config.ports.forward}"
    peers = "\n".join(f'peer "{each.name}" {{ address = "{each.address}", {ports} }}' for each in config.peers.values())
    for name, peer in config.peers.items():
        # Not the address itself: it is not local behind NAT, and Debian maps the own host name to 127.0.1.1.
        listen, local = "::" if ":" in peer.address else "0.0.0.0", "127.0.0.1"  # noqa: S104
        if is_loopback(peer.address):
            listen = local = peer.address
        files[f"{name}/agent.hcl"] = _AGENT.format(
            name=name, config=config, peers=peers, listen=listen, local=local, names=json.dumps(names), token=token
        )
        files[f"{name}/cluster_secret"] = f"{secret}\n"
    urls = [f"https://{each}" for each in config.https_servers]
    variables = {"HTTP_ADDR": urls[0], "CACERT": out / _CA, "HTTP_TOKEN_FILE": out / _TOKEN}
    lines = ["# Read this file with `.` in a shell. Commands of caserver then manage the cluster."]
    lines += [f"# Another server: {each}" for each in urls[1:]]
    lines += [f"export CONSUL_{name}={shlex.quote(str(value))}" for name, value in variables.items()]
    authority = "".join(HttpsCA(Keyring([decode_secret(secret)])).pems)
    return files | {_CA: authority, _TOKEN: f"{token}\n", _ENV: "\n".join(lines) + "\n"}


def _write(out: Path, files: Mapping[str, str]) -> None:
    """Write all files or none. A rename of a complete directory would fail for a mount point."""
    with ExitStack() as undo:
        for name, text in files.items():
            for directory in reversed((out / name).parents):
                if not directory.is_dir():
                    directory.mkdir(0o700 if directory.is_relative_to(out) else 0o777)
                    undo.callback(directory.rmdir)
            descriptor = os.open(out / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644 if name == _CA else 0o600)
            undo.callback((out / name).unlink)
            with os.fdopen(descriptor, "wb") as file:
                file.write(os.fsencode(text))
                file.flush()
                os.fsync(descriptor)
        undo.pop_all()


def _init(parsed: Parsed, _: Mapping[str, str]) -> None:
    from caserver.environment import SystemEntropy  # noqa: PLC0415
    from caserver.internode.keyring import generate_secret  # noqa: PLC0415
    from caserver.pki.spiffe import cluster_id_from  # noqa: PLC0415

    if not parsed.text("out") or not parsed.arguments:
        raise UsageError("give -out=DIR and at least one server, such as ca1=10.0.0.1")
    entropy, out = SystemEntropy(), Path(parsed.text("out"))
    config = _checked(parsed, generate_secret(entropy))
    try:
        if out.exists() and {each.name for each in out.iterdir()} - {"lost+found"}:
            raise CommandFailed(f"-out: {out} is not empty, and init never overwrites; give a new or empty directory")
        whole = Path(os.path.realpath(out))
        _write(whole, _files(config, parsed.texts("name"), whole, cluster_id_from(entropy.bytes(16))))
    except OSError as exc:
        raise CommandFailed(f"-out: cannot write {out} ({exc.strerror}); correct that, or give another path") from exc
    if len(config.peers) % 2 == 0:
        complain(
            f"Warning: {len(config.peers)} servers tolerate no more failures than {len(config.peers) - 1}; use 3 or 5"
        )
    say(f"Wrote {out}. It holds the cluster secret and the management token: keep it safe.\n")
    if is_loopback(config.own_address):
        say("Start the servers:")
        steps = [f"caserver agent -config-file={shlex.quote(f'{out}/{name}/agent.hcl')} &" for name in config.peers]
    else:
        ports = f"{config.ports.server} and {config.ports.forward} between the servers, and {config.ports.https}"
        say(f"Open the ports {ports} for clients.\nCopy each folder to its server, and run there as root:")
        steps = [f"caserver install {name}    # on {peer.address}" for name, peer in config.peers.items()]
    steps += ["\nThen, on this machine:", f". {shlex.quote(str(whole / _ENV))}", "caserver connect ca doctor"]
    steps.append("caserver acl join-token create -service=web -out=web.join")
    say("\n".join(each if each.startswith("\n") else f"    {each}" for each in steps))


COMMANDS = (
    Command(
        words="init",
        usage="-out=DIR [options] NAME=ADDRESS...",
        description="Write the files of a new cluster. HTTPS, ACLs, the audit trail and backups are on.\n\n"
        "Name one, three or five servers, each with the IP address or DNS name that the others connect to. For DNS names "
        'without IPv4, change "0.0.0.0" to "::" in agent.hcl. To try it on one machine, use 127.0.0.1, 127.0.0.2 and '
        "127.0.0.3.\n\n"
        "DIR/NAME is the folder of a server: install it with `caserver install`, or run it in place with `caserver agent "
        f"-config-file=DIR/NAME/agent.hcl`. DIR/{_ENV} points your commands to the first server, {_CA} and {_TOKEN}.",
        example="caserver init -out=cluster ca1=10.0.0.1 ca2=10.0.0.2 ca3=10.0.0.3",
        flags=options(Flag("out", "New or empty directory for the files.", placeholder="path"), *_SETTINGS),
        run=_init,
    ),
)
