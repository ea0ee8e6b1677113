"""The report of ``init``: the next steps as text, and the written files and servers as JSON."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.files.init_texts import CA, ENV, TOKEN
from caserver.cli.frame.flags import Parsed
from caserver.cli.printers.results import ADMIN_SHELL, HERE, conclude, narrate, next_command
from caserver.common.file_types import exists
from caserver.server.config.addresses import is_loopback
from caserver.server.internode.addresses import ServerAddress

if TYPE_CHECKING:
    from caserver.server.config.agent_config import AgentConfig


def conclude_files(parsed: Parsed, out: Path, written: Sequence[Path], **facts: object) -> None:
    """Print the JSON of any mode. It names the files with secrets, and never has their content."""
    whole = Path(os.path.realpath(out))
    names = {"AdminEnv": ENV, "CAFile": CA, "TokenFile": TOKEN}
    files = {key: str(whole / name) if exists(whole / name) else None for key, name in names.items()}
    conclude(parsed, {"Changed": True, "Directory": str(whole), "Written": sorted(map(str, written)), **files, **facts})


def report_servers(
    parsed: Parsed, config: AgentConfig, written: Sequence[Path], commands: Sequence[str], **facts: object
) -> None:
    """Report the new servers, and how to start them. ``commands`` follow in the admin shell."""
    out = Path(parsed.text("out"))
    whole, ports = Path(os.path.realpath(out)), config.ports
    if is_loopback(config.own_address):
        narrate(parsed, "Start the servers:")
        steps = [f"caserver server {_config_flag(out, name)} &" for name in config.peers]
        starts = [next_command(HERE, f"caserver server {_config_flag(whole, name)}") for name in config.peers]
    else:
        opened = f"{ports.server} and {ports.forward} between the servers, and {ports.https}"
        narrate(parsed, f"Open the ports {opened} for clients.\nCopy each folder to its server, and run there as root:")
        steps = [f"caserver install {name}    # on {peer.address}" for name, peer in config.peers.items()]
        starts = [next_command(peer.address, f"caserver install {name}") for name, peer in config.peers.items()]
    env = whole / ENV
    steps += ["\nThen, on this machine:", f". {shlex.quote(str(env))}"] if exists(env) else [f"\nThen, with {ENV}:"]
    narrate(parsed, "\n".join(each if each.startswith("\n") else f"    {each}" for each in (*steps, *commands)))
    servers = [
        {"Name": name, "Address": peer.address, "URL": f"https://{url}", "Folder": str(whole / name)}
        for name, peer in config.peers.items()
        for url in config.https_servers([peer.address])
    ]
    conclude_files(
        parsed,
        out,
        written,
        Datacenter=config.datacenter,
        Servers=servers,
        Ports={"HTTPS": ports.https, "HTTP": ports.http, "Server": ports.server, "Forward": ports.forward},
        **facts,
        Next=[*starts, *(next_command(ADMIN_SHELL, command) for command in commands)],
    )


def add_command(name: str, address: ServerAddress) -> str:
    """Return the command that makes a new server a voter."""
    return f"caserver cluster add {name} -address={shlex.quote(str(address))}"


def _config_flag(out: Path, name: str) -> str:
    return f"-config-file={shlex.quote(f'{out}/{name}/agent.hcl')}"
