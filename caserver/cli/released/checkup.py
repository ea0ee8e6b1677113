"""The look at the CA that ``connect ca doctor`` and ``operator review`` have always taken."""

from __future__ import annotations

from http import HTTPStatus

from caserver.cli.ca.checkup import Checkup
from caserver.cli.frame.flags import CommandFailed
from caserver.health.judgement import Judgement


class FrozenCheckup(Checkup):
    """Shows a refusal as the released routes give it, and does not ask older servers for their key exchange."""

    _FALLS_BACK_AT = (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN)

    def _of_older_server(self, *, with_key_exchange: bool) -> Judgement:
        return super()._of_older_server(with_key_exchange=False)

    def _why_no_token_works(self, failure: CommandFailed) -> str:
        return ""
