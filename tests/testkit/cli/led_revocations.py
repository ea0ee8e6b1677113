"""Scripted answers to ``revoke`` from a leader that finishes the revocation itself."""

from __future__ import annotations

from tests.testkit.cli.narration import watching
from tests.testkit.cli.older_revocations import DONE as OLDER_DONE


def group(*named, vanished=0):
    return {"Total": len(named) + vanished, "Vanished": vanished, "Named": list(named)}


def blocked_by(*named, vanished=0):
    skippable = vanished + sum(found["Reason"] == "Away" for found in named)
    blockers = group(*named, vanished=vanished) | {"Skippable": skippable, "Unknown": "", "Unsure": 0}
    return {"Blockers": blockers, "Behind": list(named), "HoldersBehind": blockers["Total"]}


DONE = OLDER_DONE | blocked_by() | dict.fromkeys(("Skipped", "Unverified", "CutOff"), group())
DONE |= {"Step": "withdraw", "Finishes": True, "OnHold": False, "Fault": "", "Waits": [], "Undelivered": []}
DONE |= {"Confirmed": 2, "Verified": 2, "Written": 0, "Unable": 0, "Gone": 0}
OPEN = DONE | {"RootIDs": ["aa"], "Step": "rotate"}


class Watched:
    """A command that has got these answers, and then the last one again."""

    def __init__(self, *answers, force=False):
        self._answers = list(answers)
        self.sent = []
        self.pauses = []
        told = []
        watch = watching(self._send, self._read, self.pauses.append, told.append, force=force, settle=None)
        self.report = watch.finish({"host": "a"})
        self.text = "\n".join(told)

    def _send(self, query):
        self.sent.append(query)
        return self._read()

    def _read(self):
        answer = self._answers.pop(0) if self._answers[1:] else self._answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer
