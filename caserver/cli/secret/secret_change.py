"""``caserver secret change``: replace the cluster secret on all servers, and ``secret set``, its part on each.

The new secret travels only over SSH, to the machines that the operator names. The API may be in the hands of somebody who
has the old secret, so it only says when to go on. Every round can be repeated, and none undoes a later one.
"""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed
from caserver.cli.cluster.keyring import following, hosts_text, older_roots_text, save_https_ca
from caserver.cli.files import places
from caserver.cli.files.init_texts import FORMER, NEXT
from caserver.cli.files.secret_files import (
    Folder,
    SecretFile,
    import_remedy,
    key_ids,
    new_opener,
    to_stored,
    unopened,
    with_former,
)
from caserver.cli.frame.failures import Action, worded
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.frame.waiting import monotonic, pause
from caserver.cli.printers.output import complain
from caserver.cli.printers.results import conclude, narrate
from caserver.cli.printers.streams import flush
from caserver.cli.programs.server_config import load
from caserver.cli.secret.waits import counting_seconds
from caserver.cli.setup.machine import execute, reload_fault
from caserver.cli.setup.seal_unit import opening_fault, require_started
from caserver.client import ConnectionFailed, UnexpectedResponse
from caserver.client.servers import is_outage
from caserver.common.environment import SystemEntropy
from caserver.common.file_types import exists
from caserver.common.former_sentences.notes import note_of
from caserver.common.note_codes import NoteCode
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import read_text
from caserver.server.daemon.secret_change import read_history
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.keys.keyring import Keyring, decode_secret, generate_secret

if TYPE_CHECKING:
    from caserver.common.answers.servers import Keyring as KeyringStatus

_POLL = 0.2  # seconds
_SLOW_POLL = 2.0  # seconds, while the answer lists many hosts
_STDERR = 2  # descriptor
_MANY_HOSTS = 100
_RELOAD_SECONDS = 15.0
_RELOAD_AGAIN = 2.0  # seconds; a server refuses a round until the others have reported the former one
_ROUNDS = ("the servers learn the new secret", "the servers use the new secret", "the servers drop the old secret")
_AGAIN = "Then run this command again: it continues with the same secret."


def after_round(lines: Sequence[str], secret: str, number: int) -> list[str]:
    """Return the secrets of a file, or their IDs, after a round of the change to ``secret``."""
    others = [each for each in lines if each != secret]
    return [[*lines] if secret in lines else [*lines, secret], [secret, *others], [secret]][number - 1]


def _keyring(lines: Sequence[str], source: object) -> Keyring:
    try:
        return Keyring([decode_secret(each) for each in lines])
    except ValueError as exc:
        raise CommandFailed(f"{source}: {worded(exc)}") from exc


# On one server


def set_secret(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Do one round on this server, with the secret from standard input."""
    if parsed.text("round") not in ("1", "2", "3"):
        raise UsageError("give -round=1, -round=2 or -round=3")
    number = int(parsed.text("round"))
    timeout = parsed.seconds("timeout", _RELOAD_SECONDS)
    path = Path(environ.get("CASERVER_CLUSTER_SECRET_FILE") or places.SECRET)
    try:
        secret, file = read_text(None).strip(), SecretFile(path)
        lines = file.lines()
        new, held = _keyring([secret], "standard input").key_ids[0], key_ids(lines, path)
        _check_round(parsed, held, new, path)
        sources = [] if parsed.texts("config-file") else [places.CONFIGS]
        config = load(parsed, {**environ, "CASERVER_CLUSTER_SECRET_FILE": str(path)}, sources, initialized=True)
        wanted, data_dir = tuple(after_round(held, new, number)), config.data_dir or Path(places.DATA)
        sealing = config.sealing
        if sealing is not None:
            require_started(execute)
            timeout = parsed.seconds("timeout", _RELOAD_SECONDS + len(wanted) * sealing.timeout)
        by_id = {new: Secret(secret), **dict(zip(held, lines, strict=True))}
        stored = to_stored([by_id[each] for each in wanted], sealing, f"{path} is unchanged")
        file.replace(stored)
        refusal = partial(opening_fault, execute, stored, sealing) if sealing else str
        # A server that has only ever had one secret writes no history.
        if fault := _reload(lambda: (read_history(data_dir).held or wanted[:1]) == wanted, timeout, refusal):
            file.replace(lines)  # otherwise the next start would use what the reload has refused
            _reload(lambda: True, timeout)
            hint = "\nIf the sealing key has changed or is gone, first run `caserver secret seal`." if sealing else ""
            raise CommandFailed(f"{config.node_name} did not take the secret, and {path} is as before: {fault}{hint}")
    except OSError as exc:
        raise CommandFailed(f"Cannot set the secret: {worded(exc)}") from exc
    narrate(parsed, f"{config.node_name} has the keys {', '.join(wanted)}")
    conclude(parsed, {"Node": config.node_name, "Keys": wanted})


def _check_round(parsed: Parsed, held: Sequence[str], new: str, path: Path) -> None:
    key, number = parsed.text("beside"), int(parsed.text("round"))
    if key and new not in held and key not in held:
        raise CommandFailed(f"{path} lacks key {printable(key)}, so this machine belongs to another cluster")
    if (number > 1 and new not in held) or (number == len(_ROUNDS) and new != held[0]):
        raise CommandFailed(f"{path} has not had round {number - 1} with this secret; begin with that on every server")


def _reload(is_done: Callable[[], bool], timeout: float, refusal: Callable[[], str | None] = str) -> str:
    """Reload the server until that has its effect, or until its ``refusal``; return why there is no effect."""
    deadline, again_at = monotonic() + timeout, 0.0
    while True:
        if monotonic() >= again_at:
            if fault := reload_fault():
                return fault
            again_at = monotonic() + _RELOAD_AGAIN
        if is_done():
            return ""
        if refused := refusal():
            return refused
        if monotonic() > deadline:
            return (
                "`journalctl -u caserver` has the reason. After an upgrade, first run "
                f"`caserver install {places.SETTINGS}` and restart the server"
            )
        pause(_POLL / 4)


# On the machine with the folder


class _Change:
    """One run of the three rounds."""

    def __init__(self, parsed: Parsed, environ: Mapping[str, str]) -> None:
        self._parsed, self._environ = parsed, environ
        self._folder = Path(parsed.text("dir"))
        self._timeout = parsed.seconds("timeout", 120.0)
        self._api = following(parsed, environ)
        self._files = Folder.at(self._folder)
        self._secret = self._key = self._beside = ""
        self._held: set[str] = set()  # keys of the servers at the start of this run
        self._methods: Sequence[str] = ()  # whose machine strings name the CA of HTTPS

    def run(self) -> None:
        is_continued = exists(self._folder / NEXT)
        self._begin(is_continued=is_continued)
        self._note(1)
        self._send(1)
        self._wait("every server to hold the new secret", lambda keyring: self._all(keyring, slice(None)))
        if self._parsed.switch("prepare"):
            self._remind_of_machines()
            narrate(
                self._parsed,
                f"Copy {self._folder}/https-ca.pem to the clients that have one. Then run this without -prepare.",
            )
            conclude(self._parsed, {"Key": self._key, "Finished": False})
            return
        self._send(2)
        self._note(2)
        self._wait("the servers to seal their data with the new secret", self._is_sealed)
        if not self._parsed.switch("force"):
            self._wait("the hosts to learn the new CA of HTTPS", lambda keyring: not keyring.get("HostsBehind"))
            self._wait("the partners to confirm the new secret", lambda keyring: not keyring.get("PartnersBehind"))
        self._send(3)
        self._note(3)
        keyring = self._wait("every server to drop the old secret", lambda keyring: len(keyring["Keys"]) == 1)
        (self._folder / NEXT).unlink()
        narrate(
            self._parsed,
            f"The cluster has only key {self._key}. Copy {self._folder}/https-ca.pem to the clients that have one.",
        )
        self._remind_of_machines()
        narrate(
            self._parsed, f"Old backups and audit trails need {self._folder / FORMER}. Delete it together with them."
        )
        narrate(self._parsed, older_roots_text(keyring).rstrip())
        conclude(self._parsed, {"Key": self._key, "Finished": True})
        if is_continued:
            complain(
                "Warning: an earlier run made this secret. If a server or the folder was stolen since then, run this "
                "command again: the thief has this secret, too."
            )

    def _remind_of_machines(self) -> None:
        for name in self._methods:
            narrate(
                self._parsed,
                "Give a new machine string to future machines, and to those that have shut down: "
                + with_own_flags(f"caserver invite -method={printable(name)}"),
            )

    def _begin(self, *, is_continued: bool) -> None:
        """Check the arguments against the cluster, and make the secret unless an earlier run has."""
        status = self._status()
        nodes, self._methods = status["Nodes"], status.get("MachineMethods", ())
        if len(nodes) != len(self._parsed.arguments):
            names = printable(", ".join(each["Node"] for each in nodes))
            raise CommandFailed(
                f"The servers are {names}; give one SSH destination for each. First remove a stolen, lost or "
                "unknown server with `caserver cluster remove`."
            )
        self._held = {key for node in nodes for key in node["Keys"]}
        self._check_files()
        known = {key for file in self._files.servers for key in _keyring(file.read(), file.path).key_ids}
        self._beside = next((key for node in nodes for key in node["Keys"] if key in known), "")
        if not self._beside:
            raise CommandFailed(
                f"-dir: {self._folder} has no secret of this cluster; give its folder, or {import_remedy(self._folder)}"
            )
        if self._methods and not (is_continued or self._parsed.switch("prepare") or self._parsed.switch("force")):
            raise CommandFailed(
                "Nothing was changed: no machine could join afterwards, because the machine strings name the present CA of "
                "HTTPS. First run this command with -prepare, and replace the machine strings. Then run it without -prepare"
            )
        file = self._files.next
        if not exists(file.path):
            file.write([generate_secret(SystemEntropy())])
        self._secret = "\n".join(file.read())
        self._key = _keyring([self._secret], file.path).key_ids[0]

    def _check_files(self) -> None:
        """Refuse a folder that does not open. Former secrets cause only a warning: after a theft, the change is urgent."""
        opener = new_opener()
        for file in self._files.files():
            for line in file.lines(may_be_empty=True):
                result = opener.open(line, file.sealing)
                if isinstance(result, Secret):
                    continue
                remedy = self._files.remedy(file) if result.is_dead else "make the key service work on this machine"
                problem = f"{unopened(line, file.path)}: {result.reason}\nTo repair that, {remedy}"
                if file is not self._files.former:
                    raise CommandFailed(f"Nothing was changed: {problem}")
                complain(f"Warning: {problem}")

    def _note(self, number: int) -> None:
        """Bring the folder to the end of a round, and trust its CAs of HTTPS from now on."""
        found = [(file, file.read()) for file in self._files.servers]
        every = list(dict.fromkeys(line for _, lines in found for line in lines))
        if number == len(_ROUNDS):
            former = self._files.former
            kept = former.lines(may_be_empty=True) if exists(former.path) else ()
            former.replace(with_former(map(Secret, [self._secret, *every]), kept, former.sealing, former.path))
        for file, lines in found:
            file.write(after_round(lines, self._secret, number))
        # A folder may have a secret from before an earlier change, which must not return to the clients.
        listed = [each for each in every if _keyring([each], self._folder).key_ids[0] in self._held]
        pems = HttpsCA(_keyring(after_round(listed, self._secret, number), self._folder)).pems
        if exists(authorities := self._folder / "https-ca.pem"):
            save_https_ca(str(authorities), pems)
        self._api = API(self._parsed, self._environ, cas_of=lambda _: pems)

    def _send(self, number: int) -> None:
        narrate(self._parsed, f"Round {number} of {len(_ROUNDS)}: {_ROUNDS[number - 1]}")
        remote = ["sudo"] * self._parsed.switch("sudo") + ["caserver", "operator", "keyring", "set"]
        for destination in self._parsed.arguments:
            command = ["ssh", "--", destination, *remote, f"-round={number}", f"-beside={self._beside}"]
            flush()
            secret = f"{self._secret}\n".encode()
            output = _STDERR if self._parsed.text("format") == "json" else None
            if subprocess.run(command, input=secret, stdout=output, env=self._environ, check=False).returncode:  # noqa: S603
                raise CommandFailed(f"`{shlex.join(command)}` failed; correct that. {_AGAIN}")

    def _status(self) -> KeyringStatus:
        return self._api.ask(Action("read the keyring"), routes.GET_OPERATOR_KEYRING)

    def _all(self, keyring: KeyringStatus, lines: slice[int | None, int | None, None]) -> bool:
        return all(self._key in node["Keys"][lines] for node in keyring["Nodes"])

    def _is_sealed(self, keyring: KeyringStatus) -> bool:
        return self._all(keyring, slice(1)) and all(
            key["Removable"] for key in keyring["Keys"] if key["ID"] != self._key
        )

    def _wait(self, event: str, has_happened: Callable[[KeyringStatus], bool]) -> KeyringStatus:
        """Return the keyring once it shows the event. Outages of the servers only delay that."""
        with counting_seconds(event) as show_wait:
            return self._poll(event, has_happened, show_wait)

    def _poll(
        self, event: str, has_happened: Callable[[KeyringStatus], bool], show_wait: Callable[[float], None]
    ) -> KeyringStatus:
        began = monotonic()
        while True:
            keyring = None
            problem = ""
            try:
                if has_happened(keyring := self._status()):
                    return keyring
            except CallFailed as exc:
                cause = exc.cause
                if not (isinstance(cause, ConnectionFailed | UnexpectedResponse) and is_outage(cause)):
                    raise
                problem = str(exc)
            waited = monotonic() - began
            if waited > self._timeout:
                raise CommandFailed(
                    f"Gave up waiting for {event}.\n{_obstacle(keyring) if keyring else problem}\n{_AGAIN}"
                )
            if waited > _SLOW_POLL:
                show_wait(waited)
            pause(_SLOW_POLL if keyring and len(keyring.get("HostsBehind", ())) > _MANY_HOSTS else _POLL)


def _obstacle(keyring: KeyringStatus) -> str:
    step = note_of(keyring.get("NextStep", ""), keyring.get("NextStepCode"))
    partners = ", ".join(keyring.get("PartnersBehind", ()))
    if step.code is not NoteCode.REMOVE_FORMER_SECRETS or not (partners or keyring.get("HostsBehind")):
        return printable(step)
    if not keyring.get("HostsBehind"):
        return (
            f"These partners have not: {printable(partners)}. Repair the network connection to them; see "
            f"`caserver partners`. With -force, the change goes on, and they need a new partner string."
        )
    return (
        f"These hosts may lack it:\n{hosts_text(keyring)}Start or reload their agents, or delete them. With -force, the "
        "change goes on, and those that are off need a new join string."
    )


def change(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Take all servers and the folder through the three rounds."""
    destinations = parsed.arguments
    if not (parsed.text("dir") and destinations and all(destinations)) or len({*destinations}) < len(destinations):
        raise UsageError("give -dir, and the SSH destination of each server once, such as root@10.0.0.1")
    try:
        _Change(parsed, environ).run()
    except OSError as exc:
        raise CommandFailed(f"Cannot change the secret: {worded(exc)}; correct that. {_AGAIN}") from exc
