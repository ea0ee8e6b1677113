"""The part of a restore that needs the open CA configuration: its credentials, its differences, and a trial signature.

It runs on the server that has received the backup, before the first piece goes to the leader. So ``apply`` stays as it is.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import change_text
from caserver.errors import CaserverError, Corrupt, InvalidArchive
from caserver.health.faults import Fault
from caserver.remedies import outside, run
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.rotation.plan_texts import name_warnings
from caserver.server.authority.upkeep.signing_trials import SigningTrials
from caserver.server.ca_settings.comparison import SettingChange, changes
from caserver.server.ca_settings.configuration import with_connection_of
from caserver.server.ca_settings.provider_settings import ProviderSettings
from caserver.server.providers.ports import TrialResult
from caserver.server.state.stored.model import CAState, Configuration
from caserver.server.state.views.restore_report import Difference, RestoreReport

_FREE_THE_FILE = "if the present Vault is lost, restore into a new cluster; otherwise let the CA use a credential that is not in that file"


class RestoredCA:
    """Prepares and describes the CA configuration that a restore brings."""

    def __init__(self, *, keys: CAKeys, trials: SigningTrials) -> None:
        self._keys = keys
        self._trials = trials

    async def choose(self, before: CAState, after: CAState) -> tuple[Configuration | None, RestoreReport]:
        """Return the configuration for a restore with the result ``after``, and what the plan says about that choice.

        It is the first candidate that signs a trial leaf. If none does, it is the first one, with a warning.
        InvalidArchive if the backup's provider could sign only by sending a credential to the wrong address.
        """
        candidates, would_leak = self._candidates(before, after.configuration)
        tried = []
        for configuration in candidates:
            state = replace(after, configuration=configuration)
            tried.append((state, await self._trials.try_state(state)))
            if not tried[-1][1].failure:
                break
        if would_leak and after.configuration and all(result.failure for _, result in tried):
            raise self._refusal(before, after.configuration, [result for _, result in tried])
        state, result = tried[0] if tried[-1][1].failure else tried[-1]
        kept = tuple(self._kept(after.configuration, state.configuration))
        return state.configuration, RestoreReport(kept, tuple(_signing_warnings(before, state, result)))

    def _candidates(self, cluster: CAState, saved: Configuration | None) -> tuple[list[Configuration | None], bool]:
        """Return the configurations to try, and whether that of the backup would leak a credential.

        The present credentials come first for the same address and paths, because the former ones are usually revoked.
        """
        former, new = None, None
        with suppress(Corrupt, CaserverError):  # a restore may be the repair, so this must not stop it
            if saved is not None:
                former = self._keys.configuration(saved.stored)
                new = self._keys.settings_in_force(cluster, former.provider)
        if saved is None or former is None:
            return [saved], False
        old = former.settings
        if self._keys.would_leak(former, new):
            wanted = new and (old.at_address_of(new) or old.with_credentials_of(new))
            return self._connected(saved, cluster, wanted), True
        if new is None or old.place != new.place or old.with_credentials_of(new) is None:
            return [saved], False
        # A credential that both use must not travel with the former settings of TLS.
        has_own = bool(old.secrets or old.credential_files) and not old.credential_files & new.credential_files
        return [*self._connected(saved, cluster, new), *([saved] if has_own else [])], False

    def _connected(
        self, saved: Configuration, cluster: CAState, wanted: ProviderSettings | None
    ) -> list[Configuration | None]:
        """Return ``saved`` with the settings ``wanted``, which are the present ones apart from their paths."""
        if wanted is None or cluster.configuration is None:
            return []
        present = cluster.configuration.stored
        values = self._keys.configuration(present).settings.values
        paths = [key for key, value in wanted.values.items() if value != values[key]]
        return [
            replace(saved, stored=with_connection_of(saved.stored, present, self._keys.providers, apart_from=paths))
        ]

    def _refusal(self, cluster: CAState, saved: Configuration, results: list[TrialResult]) -> InvalidArchive:
        settings = self._keys.configuration(saved.stored).settings
        present = self._keys.settings_in_force(cluster, saved.stored.provider)
        files, address = ", ".join(sorted(settings.credential_files)), settings.values["Address"] or "VAULT_ADDR"
        causes = "".join(f", and there its CA cannot sign ({Fault.of('', each.failure).reason})" for each in results)
        remedy = outside(
            f"on every server, put the credential for {address} into that file, name the file with that address in "
            "ca_config, and restart the server"
        )
        if present and settings.would_leak([present]):
            remedy = outside(_FREE_THE_FILE).then(remedy)
        return InvalidArchive(
            f"nothing was restored: the backup would send the file {files} to {address}, but the servers now use that "
            f"file for another address{causes}"
        ).with_remedy(remedy.first())

    def report(self, before: CAState, after: CAState, now: int) -> RestoreReport:
        """Return the settings that change, with the warnings that ``config set`` would give about names."""
        present, restored = before.configuration, after.configuration
        if present is None or restored is None:
            return RestoreReport()
        try:
            rows = [(each.key, change_text(each.former, each.wanted)) for each in self._changes(present, restored)]
        except Corrupt, CaserverError:
            rows = [("(unknown)", "this server cannot open the settings to compare them")]
        warnings = name_warnings(after, present.stored.effective, restored.stored.effective, now)
        return RestoreReport(tuple(Difference("setting", *row, "changes") for row in rows), tuple(warnings))

    def _kept(self, saved: Configuration | None, chosen: Configuration | None) -> Iterator[Difference]:
        for each in self._changes(saved, chosen) if saved and chosen else ():
            yield Difference("setting", each.key, "the cluster keeps its present value", "stays away")

    def _changes(self, former: Configuration, wanted: Configuration) -> tuple[SettingChange, ...]:
        if former.stored == wanted.stored:
            return ()
        return changes(self._keys.configuration(former.stored), self._keys.configuration(wanted.stored))


def _signing_warnings(before: CAState, after: CAState, result: TrialResult) -> Iterator[Note]:
    is_new = _signer(before) != _signer(after)
    if result.failure:
        fault = Fault.of("SigningFails", result.failure)
        text = f"after the restore, the CA cannot sign: {fault.text}"
        if is_new and after.active_root and after.active_root.custody.is_at_provider:
            text += ". If a setting of the provider is outdated, correct it afterwards with `caserver config set`"
        yield Note(NoteCode.RESTORED_CA_CANNOT_SIGN, text, reason=fault.reason)
    elif result.unchecked and is_new:
        text = f"it is unknown whether the restored CA can sign: {result.unchecked}"
        yield Note(NoteCode.RESTORED_CA_UNTRIED, text, reason=result.unchecked).with_remedy(
            run("doctor").given("afterwards")
        )


def _signer(state: CAState) -> tuple[object, ...]:
    root, configuration = state.active_root, state.configuration
    return root and root.signing_key_id, configuration and configuration.stored
