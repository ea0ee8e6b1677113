"""One run of ``apply`` or ``export``."""

from __future__ import annotations

import io
import sys
from collections.abc import Mapping

from caserver.cli.apply import report
from caserver.cli.apply.cluster import Cluster
from caserver.cli.apply.mesh import Mesh, as_hcl, as_json_file, exported, read_mesh
from caserver.cli.apply.plan import Change, Plan
from caserver.cli.calls.retries import is_refusal
from caserver.cli.frame.flags import DRY_RUN, CommandFailed, Parsed, UsageError
from caserver.cli.printers import progress
from caserver.cli.printers.output import complain, listed_faults, say, say_now, warning
from caserver.cli.printers.results import DRY_RUN_DONE, conclude
from caserver.cli.printers.streams import OutputFailed
from caserver.common.text.fields import FaultyConfig
from caserver.common.text.quoting import first_few

EXIT_DIFFERS = 2
_AGAIN = "The next run makes a new plan for the other changes; to see it first, add -dry-run."


def export(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Print all or nothing, because a part would let -prune delete the rest."""
    content = exported(Cluster(parsed, environ))
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8")  # files are read like this, whatever the locale is
    say(as_json_file(content) if parsed.text("format") == "json" else as_hcl(content))


def apply(parsed: Parsed, environ: Mapping[str, str]) -> int:
    """Plan, write and verify. With -format=json, a failure has its JSON, too."""
    if not parsed.arguments:
        raise UsageError("name a file or a directory; `caserver export` prints a file to begin with")
    run = _Run(parsed, environ)
    try:
        return run.apply()
    except BrokenPipeError, OutputFailed:
        complain(f"Stopped, because the output cannot be written. {run.progress()}")
        raise
    except BaseException as exc:
        run.error = str(exc) or "The run was interrupted."
        raise
    finally:
        conclude(parsed, run.document())


class _Run:
    """One run of ``apply``. It counts its writes, so that the result is true after a failure, too."""

    def __init__(self, parsed: Parsed, environ: Mapping[str, str]) -> None:
        self.error = ""
        self._parsed = parsed
        self._environ = environ
        self._is_dry = parsed.switch(DRY_RUN.name)
        self._plan: Plan | None = None
        self._written = 0  # writes that the cluster has acknowledged
        self._is_in_doubt = False  # the last write that was sent may have taken effect

    def apply(self) -> int:
        """Return the exit code; CommandFailed."""
        try:
            mesh = self._read()
            plan = self._planned(mesh)
        except FaultyConfig as exc:
            raise CommandFailed(listed_faults("Nothing has changed, because of these faults:", exc)) from exc
        self._plan = plan
        text = report.plan_text(plan)
        if not plan.writes:
            self._say(f"{text}No changes: the cluster has all that is declared.")
            return 0
        self._say(f"{text}Plan: {report.counts(plan, 'to create', 'to update', 'to delete')}.")
        if self._is_dry:
            self._say(DRY_RUN_DONE)
            return EXIT_DIFFERS
        with progress.shown_on(sys.stderr):
            self._write(plan)
        self._verify(mesh)
        self._say(f"Applied: {report.counts(plan, 'created', 'updated', 'deleted')}.")
        return 0

    def document(self) -> dict[str, object]:
        """Return the JSON of this run."""
        plan = self._plan
        has_changed = bool(plan and plan.writes) if self._is_dry else bool(self._written or self._is_in_doubt)
        members = report.plan_document(plan, self._unfinished()) if plan else {}
        return {"Changed": has_changed, "DryRun": self._is_dry, **members, "Error": self.error}

    def progress(self) -> str:
        """Return a sentence with the number of complete changes."""
        planned = len(self._plan.changes) if self._plan else 0
        return f"{planned - len(self._unfinished())} of {planned} changes are complete."

    def _unfinished(self) -> set[Change]:
        return {write.change for write in self._plan.writes[self._written :]} if self._plan else set()

    def _read(self) -> Mesh:
        mesh = read_mesh(self._parsed.arguments)
        if mesh.gaps and self._parsed.switch("prune"):
            remedy = "To delete all objects of a kind, declare the kind with an empty block, such as: policy {}"
            heading = "Nothing has changed, because -prune would delete the objects of an emptied or skipped file:"
            raise CommandFailed("\n    ".join([heading, *mesh.gaps, *mesh.warnings]) + f"\n{remedy}")
        if not mesh.declarations:  # a pipeline would pass without comparing anything
            heading = "Nothing has changed, because nothing is declared:"
            remedy = "`caserver export` prints a file to begin with."
            raise CommandFailed("\n    ".join([heading, *mesh.gaps, *mesh.warnings]) + f"\n{remedy}")
        return mesh

    def _planned(self, mesh: Mesh) -> Plan:
        return mesh.plan(Cluster(self._parsed, self._environ), prunes=self._parsed.switch("prune"))

    def _write(self, plan: Plan) -> None:
        for write in plan.writes:
            progress.update(f"Write {self._written + 1} of {len(plan.writes)}: {write.change.title}", line="")
            self._is_in_doubt = True
            try:
                warnings = write.send() or ()
            except CommandFailed as exc:
                self._is_in_doubt = exc.__cause__ is not None and not is_refusal(exc)
                raise CommandFailed(f"Stopped at {write.change.title}: {exc}\n{self.progress()} {_AGAIN}") from exc
            self._written += 1
            for text in (text for text in warnings if text not in plan.warnings):
                plan.warnings.append(text)
                complain(warning(report.sentences([text])[0]))

    def _verify(self, mesh: Mesh) -> None:
        """Read the cluster again: a condition protects only the objects that were written."""
        try:
            left = first_few([change.title for change in self._planned(mesh).changes])
        except FaultyConfig as exc:
            raise CommandFailed(listed_faults("All changes were made, but the cluster differs again:", exc)) from exc
        except CommandFailed as exc:
            raise CommandFailed(f"All changes were made, but not verified. {exc}\nRun the command again.") from exc
        if left:
            raise CommandFailed(
                f"All changes were made, but somebody else has changed {left} meanwhile.\nTo see it, add -dry-run."
            )

    def _say(self, text: str) -> None:
        if self._parsed.text("format") != "json":
            say_now(text)
