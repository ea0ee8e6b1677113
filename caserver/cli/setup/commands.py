"""Declares ``init``, ``install`` and ``uninstall``.

Help and completion load this module, on every system. So each command imports its own module only when it runs.
"""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.files.init_texts import CA, ENV, TOKEN
from caserver.cli.files.places import AGENT, BACKUPS, DATA, LOGS, SECRET, SETTINGS, WORKLOAD
from caserver.cli.files.seal_flags import SEAL_FLAGS
from caserver.cli.frame.flags import DRY_RUN, Command, Flag, Kind, Parsed, Takes, options
from caserver.cli.printers.results import SETUP_FORMAT
from caserver.cli.programs.server_flags import SOURCES
from caserver.cli.setup.flags import (
    CLUSTER_FLAGS,
    ERASE,
    FORMER_FLAG,
    HOST_FLAGS,
    NEW_CA_FLAGS,
    NO_START,
    RESTORE_FLAG,
    SECRET_FLAG,
)
from caserver.cli.setup.init_kubernetes import MANIFEST


def _init(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.setup.init import run  # noqa: PLC0415

    run(parsed, environ)


def _install(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.setup.install import run  # noqa: PLC0415

    run(parsed, environ)


def _uninstall(parsed: Parsed, environ: Mapping[str, str]) -> None:
    from caserver.cli.setup.uninstall import run  # noqa: PLC0415

    run(parsed, environ)


COMMANDS = (
    Command(
        words="init",
        usage="[-add | -restore=FILE] -out=DIR [options] NAME=ADDRESS...",
        arguments=Kind.TEXT,
        description="Write the files of a new cluster. HTTPS, ACLs, the audit trail and backups are on.\n\n"
        "Name one, three or five servers, each with the IP address or DNS name that the others connect to. With a DNS "
        "name, a server listens on IPv4 and IPv6. To try it on one machine, use 127.0.0.1, 127.0.0.2 and 127.0.0.3.\n\n"
        "DIR/NAME is the folder of a server: install it with `caserver install`, or run it in place with `caserver server "
        f"-config-file=DIR/NAME/agent.hcl`. DIR/{ENV} points your commands to the servers, {CA} and {TOKEN}.\n\n"
        "With -seal-with and -open-with, the folders get only the sealed secret. The commands run here, and later on each "
        "server. -add and -restore take them from the folders.\n\n"
        "With -add, write the folders of further servers for a running cluster. Secret, datacenter, ports, names and peer "
        "blocks come from the folders in DIR. If these are lost or outdated, give the configuration of a running server. "
        "The file of a single first server gets the new blocks, too, so that it never starts alone again.\n\n"
        "With -restore, write a cluster that continues a lost one from its backup. Names, number and addresses of the "
        "servers may be new. Secret, datacenter, ports and names come from the folder of a lost server in -config-dir. If "
        "you have only the secret, give -secret-file and the options of the first init.\n\n"
        f"With -kubernetes, name no servers. DIR then gets only the secrets, and {MANIFEST} with their Namespace and "
        "Secrets for `kubectl create -f`. With -restore and -secret-file, DIR instead gets a copy of the backup that pods with "
        "this secret can restore.",
        example="caserver init -out=cluster -domain=mesh.internal ca1=10.0.0.1 ca2=10.0.0.2 ca3=10.0.0.3\n      $ caserver init -add -out=cluster ca4=10.0.0.8\n"
        "      $ caserver init -restore=backup.snap -config-dir=cluster/ca1 -out=new ca1=10.0.1.1\n"
        "      $ caserver init -kubernetes -out=secrets",
        flags=(
            *options(
                Flag(
                    "out",
                    "Directory for the files; new or empty, except with -add.",
                    placeholder="path",
                    kind=Kind.WRITE,
                ),
                *NEW_CA_FLAGS,
                *CLUSTER_FLAGS,
                *SEAL_FLAGS,
                Flag("kubernetes", "Write only the secrets, for the Helm chart or Kustomize.", takes=Takes.NOTHING),
                SETUP_FORMAT,
            ),
            (
                "For further servers, or a lost cluster",
                (
                    Flag("add", "Write folders for a running cluster.", takes=Takes.NOTHING),
                    RESTORE_FLAG,
                    *SOURCES[:2],
                    SECRET_FLAG,
                    FORMER_FLAG,
                ),
            ),
        ),
        run=_init,
    ),
    Command(
        words="install",
        usage="[-dry-run] [-no-start] FOLDER | [-dry-run] -join-file=FILE -service=NAME [options]",
        arguments=Kind.READ,
        description="Install and start a server or workload agent with systemd. Run it as root. You can repeat it: it takes "
        "only the missing steps, and never replaces another secret or configuration.\n\n"
        f"With a FOLDER of `caserver init`, it creates the user and the unit caserver, {AGENT}, {SECRET}, {DATA}, "
        f"{BACKUPS} and {LOGS} with its rotation. If all servers run then, it waits for their first election. If the "
        "settings name an HSM, it lets the unit reach that.\n\n"
        f"With -service, it joins the cluster, adds the service to {WORKLOAD}, and starts the unit caserver-workload. Run "
        "it once for each service of the host. A new join string replaces the former one, so it must name all of them. "
        "With a machine string, the agent joins by a JWT of its platform, and keeps trying if that fails.\n\n"
        "After an upgrade, it refreshes the unit unless you have edited that file; use `systemctl edit` for your changes. "
        f"It never restarts a running server. After an upgrade or `caserver uninstall`, FOLDER may be {SETTINGS}.",
        example="caserver install ca1\n      $ caserver install -join-file=web.join -service=web -out=/run/caserver/web "
        "-reload=nginx",
        flags=(*options(DRY_RUN, NO_START, SETUP_FORMAT), ("For the workload agent", HOST_FLAGS)),
        run=_install,
    ),
    Command(
        words="uninstall",
        usage="[-dry-run] [-erase] [server] [workload]",
        arguments=Kind.TEXT,
        description="Stop and remove the unit that `caserver install` has set up. Run it as root. On a machine with a "
        "server and a workload agent, name one or both. Keys, settings and data stay. `caserver install /etc/caserver` "
        "brings the server back, and its former command without -join-file a host.\n\n"
        "With -erase, it deletes those, too. On the last server, that ends the CA, unless you have a backup and the cluster "
        "secret elsewhere. It keeps and names what is yours: other files and directories, links and mounted file systems.\n\n"
        "The program and the user caserver stay. Remove the program in the way that you installed it.",
        example="caserver uninstall -dry-run -erase",
        flags=options(DRY_RUN, ERASE, SETUP_FORMAT),
        run=_uninstall,
    ),
)
