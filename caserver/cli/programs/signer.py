"""The verb ``signer``: the Deployment in Kubernetes that gives pods their certificates."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.garbage import loading


def _signer(parsed: Parsed, environ: Mapping[str, str]) -> int:
    if not parsed.texts("config-file"):
        raise UsageError("name the settings with -config-file; see `caserver help pods`")
    with loading():
        # Imported here because they load aiohttp and the certificate library.
        from caserver.host import signer_process  # noqa: PLC0415
        from caserver.host.signer import settings  # noqa: PLC0415
    return signer_process.run(settings.read_settings(parsed.texts("config-file"), environ))


_FILE = Flag(
    "config-file",
    "Configuration file (*.hcl or *.json), or a directory of such files.",
    takes=Takes.VALUES,
    placeholder="path",
    kind=Kind.READ,
)

COMMANDS = (
    Command(
        words="signer",
        description="Run the signer, which gives certificates to the pods of Kubernetes. The signer keeps "
        "Secrets, and checks that their pods load them. With pod certificates, it answers PodCertificateRequests, and "
        "publishes the roots as a ClusterTrustBundle. `caserver help kubernetes` deploys the signer, and "
        "`caserver help secrets` and `caserver help pods` have its settings.",
        example="caserver signer -config-file=/etc/caserver/conf.d",
        flags=(("Options", (_FILE,)),),
        run=_signer,
    ),
)
