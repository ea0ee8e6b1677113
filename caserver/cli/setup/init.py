"""The verb ``init``: write the files of a new cluster, one folder for each server; also from a backup, or for further servers."""

from __future__ import annotations

import ipaddress
import json
import os
import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from msgspec.structs import replace

from caserver.cli.files.init_texts import AGENT, CA, CONNECT, ENV, FOLLOW, JOIN, TOKEN
from caserver.cli.files.seal_commands import sealing_of, settings_text
from caserver.cli.files.seal_flags import SEAL_FLAGS
from caserver.cli.files.secret_files import import_remedy, key_ids, new_opener, text_of, to_stored
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.printers.output import complain, listed_faults, warn_of_even_servers
from caserver.cli.printers.results import HERE, narrate, next_command
from caserver.cli.printers.streams import OutputFailed
from caserver.cli.programs.server_config import load
from caserver.cli.setup.flags import (
    CLUSTER_FLAGS,
    FORMER_FLAG,
    NEW_CA_FLAGS,
    RESTORE_FLAG,
    SECRET_FLAG,
)
from caserver.cli.setup.init_kubernetes import BACKUP, MANIFEST, manifest
from caserver.cli.setup.init_report import add_command, conclude_files, report_servers
from caserver.cli.setup.init_restore import UNWRITTEN, Origin, backup_for_pods, keyring_of, lost_cluster, restored_files
from caserver.common.environment import SystemEntropy
from caserver.common.file_types import exists, is_dir
from caserver.common.files import replacing
from caserver.common.net.ip_addresses import is_ip
from caserver.common.text.fields import Fault, FaultyConfig, Secret
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import read_text
from caserver.errors import InvalidConfig
from caserver.pki.dns_names import COMMON_NAME_MAX, common_name, domain_of, template_of
from caserver.pki.spiffe import choice_problem, cluster_id_from
from caserver.server.config.acl_settings import token_sha256
from caserver.server.config.addresses import ANY_IPV4, ANY_IPV6, is_host, is_loopback
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.seal_settings import MissingBlock
from caserver.server.config.servers import Peer
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring, decode_secret, generate_secret
from caserver.server.keys.sealed_secret.sealing import Sealing

# Leaves per second. With the default of 50, a revocation of 10,000 hosts takes four minutes; with more, it overloads small servers.
_SIGNING_LIMIT = 300
_FLAG_OF = {flag.key: f"-{flag.name}" for flag in (*CLUSTER_FLAGS, SECRET_FLAG)}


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
        if name.lower() in (ENV, CA, TOKEN):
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


def _ca_config(parsed: Parsed, faults: list[str]) -> dict[str, object]:
    """Return the settings of the new CA, and add the faults of their flags."""
    settings: dict[str, object] = {"csr_max_per_second": _SIGNING_LIMIT}
    if given := parsed.text("domain"):
        domain = domain_of(template_of(given.removesuffix(".").lower()))
        if domain is None:
            faults.append(f'-domain: "{given}" is not a DNS name; give only a domain, such as mesh.internal')
        elif not common_name("a", domain):
            faults.append(f"-domain: a common name has at most {COMMON_NAME_MAX} characters; give a shorter domain")
        else:
            settings |= dict.fromkeys(("leaf_dns_names", "leaf_common_name"), template_of(domain))
    if chosen := parsed.text("trust-domain"):
        if problem := choice_problem(chosen):
            faults.append(f'-trust-domain: "{chosen}" {problem}; give a name such as example.org')
        settings["trust_domain"] = chosen
    return settings


def _checked(parsed: Parsed, defaults: Mapping[str, object], sealing: Sealing | None) -> AgentConfig:
    """Return the settings that all servers share; CommandFailed with every fault. ``defaults`` name the secret."""
    faults: list[str] = []
    servers = _servers(parsed.arguments, faults)
    # An address with a fault gets a substitute, so that the fault is reported once and the name is still checked.
    peers = {
        name: {"address": each if is_host(each) and each not in [*servers.values()][:place] else f"server{place}"}
        for place, (name, each) in enumerate(servers.items())
    }
    flags: dict[str, object] = {
        each.key: parsed.given[each.name] for each in CLUSTER_FLAGS if each.name in parsed.given
    }
    faults += [f"-{name}: no value; give one, or remove the flag" for name, each in parsed.given.items() if each == ""]
    faults += [f"{_FLAG_OF[key]}: -1 is not a port; give a port number" for key, each in flags.items() if each == "-1"]
    flags |= {f"connect.ca_config.{key}": value for key, value in _ca_config(parsed, faults).items()}
    flags = {**defaults, **flags, "peer": peers, "tls.auto": True, "data_dir": "/var/lib/caserver"}
    try:
        config = AgentConfig.load([], flags=flags, environ={}, hostname=next(iter(servers)))
    except FaultyConfig as exc:
        # A fault of node_name follows from the fault of a peer.
        faults += [_for_flags(fault, flags) for fault in exc.faults if fault.field != "node_name"]
    if faults:
        text = "\n".join(map(printable, faults))
        raise CommandFailed(listed_faults("Nothing was written:", InvalidConfig(text)))
    return replace(config, sealing=sealing)


def _for_flags(fault: Fault, given: Mapping[str, object]) -> str:
    """Translate a fault of the settings: the user has given flags and arguments, and knows no keys."""
    if isinstance(fault, MissingBlock) and given.get(SECRET_FLAG.key):
        return "-secret-file: it is sealed; give -seal-with and -open-with"
    key, bracket, place = fault.field.partition("[")
    field = _FLAG_OF.get(key, key.removeprefix("peer.")) + bracket + place
    if not key.startswith("ports."):
        return str(Fault(field, fault.problem, fault.remedy))
    if re.fullmatch("[+-]?0+", str(given.get(key))):  # init cannot turn a listener off
        return str(Fault(field, fault.problem, "give a port number"))
    problem = " ".join(_FLAG_OF.get(word, word) for word in fault.problem.split(" "))  # it may name another port
    return str(Fault(field, problem, fault.remedy))


def _blocks(config: AgentConfig, others: Sequence[Peer] = ()) -> str:
    blocks = [(each, each.server_port, each.forward_port) for each in others]
    blocks += [(each, config.ports.server, config.ports.forward) for each in config.peers.values()]
    return "\n".join(
        f'peer "{each.name}" {{ address = "{each.address}", server_port = {server}, forward_port = {forward} }}'
        for each, server, forward in blocks
    )


def _listen(address: str, names: Sequence[str]) -> tuple[str, ...]:
    """Return the addresses on which a server listens; the first one is for the other servers."""
    if is_loopback(address):
        return (address,)
    # Not the address itself: it is not local behind NAT, and Debian maps the own host name to 127.0.1.1.
    if not is_ip(address):  # a name may have either kind of address, now or later
        return ANY_IPV6, ANY_IPV4
    own, other = (ANY_IPV6, ANY_IPV4) if ":" in address else (ANY_IPV4, ANY_IPV6)
    return (own, other) if names else (own,)


def _folders(config: AgentConfig, *, token: str = "", others: Sequence[Peer] = ()) -> dict[str, str]:
    """Return the texts of the files of each server, by their paths. The servers join the ``others``, if there are any."""
    peers = _blocks(config, others) + (JOIN if others else "")
    names, files = config.tls.names if config.tls else (), {}
    tokens = token and f'\n  tokens {{ initial_management_sha256 = "{token_sha256(Secret(token)).hex()}" }}'
    ca_config = {} if others else config.connect.ca_config  # a running cluster has its own, maybe with secrets
    settings = "\n".join(f"    {key:16} = {json.dumps(value)}" for key, value in ca_config.items())
    secrets = text_of(to_stored(config.cluster_secrets, config.sealing, UNWRITTEN))
    for name, peer in config.peers.items():
        listen = _listen(peer.address, names)
        files[f"{name}/agent.hcl"] = AGENT.format(
            name=name,
            config=config,
            sealing=settings_text(config.sealing),
            peers=peers,
            listen=listen,
            https=" ".join(listen),
            local=peer.address if is_loopback(peer.address) else "127.0.0.1",
            names=json.dumps(names),
            tokens=tokens,
            connect=CONNECT.format(settings=settings) if settings else "connect { enabled = true }",
            http=config.ports.http or -1,
        )
        files[f"{name}/cluster_secret"] = secrets
    return files


def _files(config: AgentConfig, out: Path, token: str) -> dict[str, str]:
    """Return the texts of all files of a new cluster, by their paths in ``out``."""
    files = _folders(config, token=token)
    urls = [f"https://{each}" for each in config.https_servers()]
    variables = {"HTTP_ADDR": urls[0], "CACERT": out / CA, "HTTP_TOKEN_FILE": out / TOKEN}
    lines = ["# Read this file with `.` in a shell. Commands of caserver then manage the cluster."]
    lines += [f"export CASERVER_HTTP_SERVERS={shlex.quote(','.join(urls))}"]
    lines += [f"export CONSUL_{name}={shlex.quote(str(value))}" for name, value in variables.items()]
    lines += [FOLLOW.format(ca=CA, token=TOKEN)]
    return files | {
        CA: "".join(HttpsCA(keyring_of(config.cluster_secrets)).pems),
        TOKEN: f"{token}\n",
        ENV: "\n".join(lines),
    }


def _write(out: Path, files: Mapping[str, str | bytes]) -> list[Path]:
    """Write all files or none, and return their paths. A rename of a complete directory would fail for a mount point."""
    with ExitStack() as undo:
        for name, text in files.items():
            for directory in reversed((out / name).parents):
                if not is_dir(directory):
                    directory.mkdir(0o700 if directory.is_relative_to(out) else 0o777)
                    undo.callback(directory.rmdir)
            descriptor = os.open(out / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644 if name == CA else 0o600)
            undo.callback((out / name).unlink)
            with os.fdopen(descriptor, "wb") as file:
                file.write(os.fsencode(text))
                file.flush()
                os.fsync(descriptor)
        undo.pop_all()
    return [out / name for name in files]


def _present(parsed: Parsed, environ: Mapping[str, str], out: Path) -> tuple[str, AgentConfig]:
    """Return the newest source of the cluster's settings, and these settings."""
    remedy = "on a running server, add -config-dir=/etc/caserver/conf.d"
    if given := parsed.texts("config-file"):
        configs = {", ".join(given): load(parsed, environ, initialized=True)}
    else:
        files = sorted(out.glob("*/agent.hcl"), key=lambda each: (each.stat().st_mtime, each))
        configs = {str(each): load(Parsed(), {}, [str(each)], initialized=True) for each in files}
    if not configs:
        raise CommandFailed(
            f"-out: {out} has no folder of a server; give the directory of the first init, or, {remedy}"
        )
    source, config = max(reversed(configs.items()), key=lambda each: each[1].sealing is not None)  # sealed, if any is
    keys = {name: key_ids(each.cluster_secrets, name) for name, each in configs.items()}
    if differing := [name for name in configs if keys[name] != keys[source]]:
        fault = f"{differing[0]} and {source} have different cluster secrets"
        raise CommandFailed(f"{fault}; delete the folders of removed servers and correct the others, or, {remedy}")
    is_closed = config.acl.enabled and not config.acl.default_allow and not (config.tls and config.tls.verify_incoming)
    if not (config.peers and config.auto_tls and config.https_servers() and is_closed):
        raise CommandFailed(
            f"{source}: -add needs peer blocks, and tls and acl as init writes them; copy this configuration instead, "
            "and set node_name, a peer block for the new server and join_existing = true"
        )
    return source, config


def _require_opening(config: AgentConfig, source: str, remedy: str) -> None:
    """Refuse to copy a dead secret, with which the new server would never start."""
    opener = new_opener()
    for line in config.cluster_secrets:
        result = opener.open(line, config.sealing)
        if isinstance(result, Secret):
            continue
        if result.is_dead:
            raise CommandFailed(f"{UNWRITTEN}: the secret of {source} does not open: {result.reason}\nFirst {remedy}")
        complain(f"Warning: not checked whether the secret of {source} opens: {result.reason}")


def _add(parsed: Parsed, environ: Mapping[str, str], new: AgentConfig, out: Path) -> None:
    """Write the folders of the servers in ``new``, with the settings of their cluster."""
    if taken := [name for name in new.peers if os.path.lexists(out / name)]:
        raise CommandFailed(f"{out / taken[0]} exists, and init never overwrites; choose another name, or move it away")
    source, present = _present(parsed, environ, out)
    if is_loopback(new.own_address) != is_loopback(present.own_address):
        raise CommandFailed(f"{source} has {present.own_address}; use loopback for all servers or for none")
    addresses = {each.address for each in new.peers.values()}
    others = [each for each in present.peers.values() if each.name not in new.peers and each.address not in addresses]
    if not others:
        raise CommandFailed(f"{source} has no other server to join; give the new one its own name and address")
    remedy = "run `caserver secret seal` on this server" if parsed.texts("config-file") else import_remedy(out)
    _require_opening(present, source, remedy)
    config = replace(present, peers=new.peers)
    written = _write(Path(os.path.realpath(out)), _folders(config, others=others))
    if len(present.peers) == 1 and not parsed.texts("config-file"):
        # With only its own block, an empty first server would create a second CA.
        text = read_text(Path(source)).replace("join_existing", "# join_existing")
        with replacing(Path(source).resolve()) as file:
            file.write(f"{text}\n# Added servers.\n{_blocks(config)}{JOIN}\n".encode())
        written.append(Path(source).resolve())
        narrate(
            parsed,
            f"Appended the new servers to {source}. If it is installed, copy that end to {present.node_name}, too.",
        )
    for each in present.peers.values():
        if each not in others:
            complain(f"Warning: left out {each.name} at {each.address}, whose name or address a new server takes")
    narrate(parsed, f"Wrote {', '.join(str(out / name) for name in new.peers)}, with the cluster secret of {source}.")
    narrate(parsed, "Repeat there any later change of the secret, and your own settings in agent.hcl.\n")
    added = {name: ServerAddress(each.address, config.ports.server) for name, each in new.peers.items()}
    report_servers(parsed, config, written, [add_command(name, address) for name, address in added.items()])


def _require_usage(parsed: Parsed) -> None:
    adds, restores = parsed.switch("add"), "restore" in parsed.given
    sources = bool(parsed.texts("config-file")) + (SECRET_FLAG.name in parsed.given)
    if not parsed.text("out") or not parsed.arguments:
        raise UsageError("give -out=DIR and at least one server, such as ca1=10.0.0.1")
    of_cluster = (*CLUSTER_FLAGS, *SEAL_FLAGS, RESTORE_FLAG, SECRET_FLAG)
    if adds and (given := [each.name for each in of_cluster if each.name in parsed.given]):
        raise UsageError(f"-add takes the settings of the cluster; remove -{given[0]}")
    if (adds or restores) and (given := [each.name for each in NEW_CA_FLAGS if each.name in parsed.given]):
        source = "-add keeps the CA of the cluster" if adds else "-restore takes the CA from the backup"
        raise UsageError(f"{source}; remove -{given[0]}. `caserver help providers` says which settings can change")
    if sources and not (adds or restores):
        raise UsageError("-config-file and -config-dir need -add or -restore; -secret-file needs -restore")
    if FORMER_FLAG.name in parsed.given and not restores:
        raise UsageError(f"-{FORMER_FLAG.name} needs -restore")
    if restores and sources != 1:
        raise UsageError(
            "-restore needs either -config-dir with the folder of a lost server, or -secret-file; for a snapshot of "
            "Consul, see `caserver help consul`"
        )


def _require_empty(out: Path, remedy: str = "") -> None:
    if exists(out) and {each.name for each in out.iterdir()} - {"lost+found"}:
        raise CommandFailed(
            f"-out: {out} is not empty, and init never overwrites; give a new or empty directory{remedy}"
        )


def _unwritable(out: Path, exc: OSError) -> CommandFailed:
    return CommandFailed(f"-out: cannot write {out} ({exc.strerror}); correct that, or give another path")


def _for_kubernetes(parsed: Parsed) -> None:
    """Write only the secrets, or a backup: servers in Kubernetes take their settings from their manifests."""
    restores = "restore" in parsed.given
    known = {"out", "kubernetes", "format", *(("restore", SECRET_FLAG.name, FORMER_FLAG.name) if restores else ())}
    flags = [f"-{name}" for name in parsed.given if name not in known]
    if others := [*flags, *parsed.arguments]:
        raise UsageError(
            f"-kubernetes writes only secrets, or a backup; remove {printable(others[0])}. Servers and settings are in "
            "the values of the Helm chart, or in deploy/kubernetes/servers.hcl"
        )
    if not parsed.text("out"):
        raise UsageError("give -out=DIR")
    if restores and not parsed.text(SECRET_FLAG.name):
        raise UsageError("-restore needs -secret-file with the cluster secret of the pods; see `caserver help restore`")
    (_backup_for_pods if restores else _secrets_for_pods)(parsed, Path(parsed.text("out")))


def _write_new(out: Path, files: Mapping[str, str | bytes]) -> list[Path]:
    try:
        _require_empty(out)
        return _write(Path(os.path.realpath(out)), files)
    except OSError as exc:
        raise _unwritable(out, exc) from exc


def _backup_for_pods(parsed: Parsed, out: Path) -> None:
    data, beginning, facts = backup_for_pods(parsed)
    written = _write_new(out, {BACKUP: data})
    narrate(parsed, f"Wrote {out / BACKUP}, which opens with the cluster secret.\n{beginning}")
    conclude_files(parsed, out, written, **facts)


def _secrets_for_pods(parsed: Parsed, out: Path) -> None:
    entropy, whole = SystemEntropy(), Path(os.path.realpath(out))
    secret, token = generate_secret(entropy), f"{cluster_id_from(entropy.bytes(16))}\n"
    https_ca = "".join(HttpsCA(Keyring([decode_secret(secret)])).pems)
    files = {"cluster_secret": f"{secret}\n", TOKEN: token, CA: https_ca}
    files[MANIFEST] = manifest(cluster_secret=files["cluster_secret"], token=token, https_ca=https_ca)
    written = _write_new(out, files)
    narrate(parsed, f"Wrote {out}. It holds the cluster secret and the management token: keep it safe.")
    narrate(parsed, f"Give its {MANIFEST} to `kubectl create -f`. `caserver help kubernetes` has the further steps.")
    create = shlex.join(["kubectl", "create", "-f", str(whole / MANIFEST)])
    conclude_files(parsed, out, written, Manifest=str(whole / MANIFEST), Next=[next_command(HERE, create)])


def run(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Write the files that the flags ask for."""
    if parsed.switch("kubernetes"):
        _for_kubernetes(parsed)
        return
    _require_usage(parsed)
    entropy, out, restores = SystemEntropy(), Path(parsed.text("out")), "restore" in parsed.given
    sealing = sealing_of(parsed)
    origin = (
        lost_cluster(parsed, sealing) if restores else Origin({"cluster_secret": generate_secret(entropy)}, sealing)
    )
    sealing = origin.sealing
    config = _checked(parsed, origin.settings, sealing)
    datacenter, copies, beginning, facts = (
        restored_files(parsed, config, origin) if restores else (config.datacenter, {}, "", {})
    )
    config = replace(config, datacenter=datacenter)
    try:
        if parsed.switch("add"):
            _add(parsed, environ, config, out)
            return
        _require_empty(out, ", or -add")
        whole = Path(os.path.realpath(out))
        written = _write(whole, {**copies, **_files(config, whole, cluster_id_from(entropy.bytes(16)))})
    except OutputFailed, BrokenPipeError:  # the folders of -add are complete
        raise
    except OSError as exc:
        raise _unwritable(out, exc) from exc
    warn_of_even_servers(len(config.peers))
    if sealing:
        beginning += (
            "Without its key service, the secret is lost, and so is every backup: see `caserver help sealed-secret`.\n"
        )
    secret = "sealed cluster secret" if sealing else "cluster secret"
    narrate(parsed, f"Wrote {out}. It holds the {secret} and the management token: keep it safe.\n{beginning}")
    joining = [] if restores else ["caserver invite -service=web -out=web.join"]
    report_servers(parsed, config, written, ["caserver doctor", *joining], **facts)
