"""A method and a path of the HTTP API, with the types of its answer and its body. ``routes.py`` lists them all."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Self
from urllib.parse import quote

from caserver.cli.frame.own_flags import complete_advice
from caserver.client import Answer


@dataclass(frozen=True)
class Endpoint[AnswerT, BodyT]:
    """One request of the API. The type of the body is ``Never`` if the request takes no JSON."""

    method: str
    path: str

    def of(self, name: str) -> Self:
        """Return the endpoint of one item, for a path that ends with a name or an ID."""
        return replace(self, path=self.path + quote(name, safe="", errors="surrogateescape"))

    def encode(self, body: BodyT) -> bytes:
        """Return the bytes of a request's body."""
        return json.dumps(body).encode()

    def decode(self, answer: Answer) -> AnswerT:
        """Return the document in an answer; ClientError if it is not JSON. Its members are not checked."""
        document: AnswerT = answer.json()
        complete_advice(document)
        return document
