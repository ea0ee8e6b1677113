"""Takes the model of a client through its steps, with real certificates."""

from __future__ import annotations

from datetime import timedelta

from msgspec.structs import replace

from caserver.client.leaf import read_leaf
from caserver.client.model.answer import Root, RootsAnswer
from caserver.client.model.clocks import Now
from caserver.client.model.step import Signed, begin, step, time_problem
from caserver.common.text.fields import Secret
from caserver.pki.certificates import describe
from tests.testkit.builders.mesh import LEAF_KEY, NOW, TRUST_DOMAIN, leaf, order, root
from tests.testkit.keys import key_pem

HOUR, DAY, YEAR = 3600, 86400, 365 * 86400
OLD, NEW = (root(key, start=NOW - timedelta(days=800)) for key in ("ec-256", "ec-384"))
KEYS = {OLD: "ec-256", NEW: "ec-384"}
MANY = [f"s{number}" for number in range(100)]


class Client:
    """A client with a leaf for each service. ``host``, ``follower`` and ``leader`` are the errors of their clocks."""

    def __init__(self, services=("web",), *, roots=(OLD,), links=(), host=0):
        self.elapsed, self.host, self.follower, self.leader = 0.0, host, 0, 0
        self.roots, self.links, self.index = roots, links, 1
        self.memory = begin(services, None, self.now)
        self.after(0).sign()

    @property
    def now(self):
        return Now(self.elapsed, NOW.timestamp() + self.elapsed + self.host)

    @property
    def leaf(self):
        return self.memory.identities.leaves["web"]

    @property
    def due_in(self):
        return max(0, self.memory.due["web"] - self.elapsed)

    @property
    def problem(self):
        return time_problem(self.memory, "web", self.now)

    def take(self, event):
        self.memory = step(self.memory, event, self.now)
        return self

    def after(self, seconds, window=600, **changes):
        """Let time pass, change attributes, and get an answer. The last root is active."""
        vars(self).update(changes, elapsed=self.elapsed + seconds, index=self.index + 1)
        roots = tuple(
            Root("", each, self.links, describe(each).signing_key_id, each == self.roots[-1]) for each in self.roots
        )
        time = NOW.timestamp() + self.elapsed + self.follower
        return self.take(RootsAnswer(TRUST_DOMAIN, roots, self.index, "ours", (), 0, time, window=window))

    def issue(self, service="web", seconds=72 * HOUR):
        wanted = order(service, start=NOW + timedelta(seconds=self.elapsed + self.leader))
        pem = leaf(self.roots[-1], KEYS[self.roots[-1]], replace(wanted, not_after=wanted.not_before + seconds))
        return read_leaf(pem + "".join(self.links), Secret(key_pem(LEAF_KEY)))

    def sign(self, *leaves):
        return self.take(
            Signed(leaves or tuple(map(self.issue, self.memory.services)), self.memory.last_answer.signing)
        )

    def restart(self, **options):
        self.memory = begin(self.memory.services, replace(self.memory.identities, version=0), self.now, **options)
        return self
