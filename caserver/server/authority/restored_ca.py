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
from caserver.errors import CaserverError, Corrupt
from caserver.health.faults import Fault
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.rotation.plan_texts import name_warnings
from caserver.server.authority.upkeep.signing_trials import SigningTrials
from caserver.server.ca_settings.comparison import SettingChange, changes
from caserver.server.ca_settings.configuration import with_present_credentials
from caserver.server.state.stored.model import CAState, Configuration
from caserver.server.state.views.restore_report import Difference, RestoreReport


class RestoredCA:
    """Prepares and describes the CA configuration that a restore brings."""

    def __init__(self, *, keys: CAKeys, trials: SigningTrials) -> None:
        self._keys = keys
        self._trials = trials

    def configuration(self, cluster: CAState, snapshot: CAState) -> Configuration | None:
        """Return the configuration of the snapshot, with the cluster's credentials if address and paths are the same.

        An operator who replaces a credential revokes the former one, so its return would stop all signing.
        """
        saved, present = snapshot.configuration, cluster.configuration
        if saved is None or present is None:
            return saved
        with suppress(Corrupt, CaserverError):  # a restore may be the repair, so this must not stop it
            stored = with_present_credentials(
                saved.stored, present.stored, self._keys.configuration, self._keys.providers
            )
            return replace(saved, stored=stored)
        return saved

    def report(self, before: CAState, after: CAState, now: int) -> RestoreReport:
        """Return the settings that change, with the warnings that ``config set`` would give about names."""
        present, restored = before.configuration, after.configuration
        if present is None or restored is None:
            return RestoreReport()
        try:
            rows = [(each.key, change_text(each.former, each.wanted)) for each in self._changes(present, restored)]
        except (Corrupt, CaserverError):
            rows = [("(unknown)", "this server cannot open the settings to compare them")]
        warnings = name_warnings(after, present.stored.effective, restored.stored.effective, now)
        return RestoreReport(tuple(Difference("setting", *row, "changes") for row in rows), tuple(warnings))

    def kept(self, saved: Configuration | None, prepared: Configuration | None) -> Iterator[Difference]:
        """Yield the settings of a snapshot that ``configuration`` has replaced."""
        for each in self._changes(saved, prepared) if saved and prepared else ():
            yield Difference("setting", each.key, "the cluster keeps its present value", "stays away")

    async def try_signing(self, before: CAState, after: CAState) -> RestoreReport:
        """Have the restored provider sign a trial leaf, and warn if it cannot."""
        result = await self._trials.try_state(after)
        is_new = _signer(before) != _signer(after)
        if result.failure:
            fault = Fault.of("SigningFails", result.failure)
            text = f"after the restore, the CA cannot sign: {fault.text}"
            if is_new and after.active_root and after.active_root.custody.is_at_provider:
                text += ". If a setting of the provider is outdated, correct it afterwards with `caserver config set`"
            return RestoreReport(warnings=(Note(NoteCode.RESTORED_CA_CANNOT_SIGN, text, reason=fault.reason),))
        if result.unchecked and is_new:
            text = (
                f"it is unknown whether the restored CA can sign: {result.unchecked}; afterwards, run: caserver doctor"
            )
            return RestoreReport(warnings=(Note(NoteCode.RESTORED_CA_UNTRIED, text, reason=result.unchecked),))
        return RestoreReport()

    def _changes(self, former: Configuration, wanted: Configuration) -> tuple[SettingChange, ...]:
        if former.stored == wanted.stored:
            return ()
        return changes(self._keys.configuration(former.stored), self._keys.configuration(wanted.stored))


def _signer(state: CAState) -> tuple[object, ...]:
    root, configuration = state.active_root, state.configuration
    return root and root.signing_key_id, configuration and configuration.stored
