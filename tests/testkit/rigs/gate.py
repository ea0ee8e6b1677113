"""The gate of access control on a state that the test changes."""

from __future__ import annotations

from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.server.acl.gate import Gate, TokenHasher
from caserver.server.acl.policy_text import parse_rules
from caserver.server.acl.refusals import Refusals, log_refusal
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.token_key import TokenKey
from caserver.server.state.stored.commands import ACLInitialize, DeleteToken, Initialize, SetPolicy, SetToken
from caserver.server.state.stored.results import Applied
from caserver.server.state.stored.sealed import HMAC_KEY_PURPOSE
from tests.testkit.builders.acl_states import MANAGEMENT as BUILTIN
from tests.testkit.builders.acl_states import policy, token
from tests.testkit.builders.states import CLUSTER_ID, stored
from tests.testkit.doubles.fakes import FakeLog, ManualClock

DENY = ACLSettings(enabled=True, default_allow=False)
KEYRING = Keyring([bytes(32)])
SECRET = Secret("0c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57")
NONCE = bytes(12)


class Rig:
    def __init__(self, settings: ACLSettings = DENY, keyring: Keyring = KEYRING) -> None:
        self.log, self.clock = FakeLog(), ManualClock()
        self.now = int(self.clock.now().timestamp())
        sealed = KEYRING.seal(b"h" * 32, purpose=HMAC_KEY_PURPOSE, nonce=NONCE)
        self.log.commit(Initialize(self.now, CLUSTER_ID, stored(), sealed))
        self.log.commit(ACLInitialize(self.now, None, BUILTIN, None))
        self.hasher = TokenHasher(TokenKey(keyring))
        self._settings = settings
        self.gate = self.gate_with(self.hasher)
        self.commits = 0

    def gate_with(self, hasher: TokenHasher) -> Gate:
        return Gate(
            self.log,
            settings=lambda: self._settings,
            hasher=hasher,
            refusals=Refusals(self.clock, log_refusal),
            clock=self.clock,
            datacenter="dc1",
        )

    def commit(self, make: object) -> None:
        self.commits += 1
        assert isinstance(make, SetPolicy | SetToken | DeleteToken)
        result = self.log.commit(replace(make, request_id=f"r{self.commits}"))
        assert isinstance(result, Applied), result

    def give(self, rules: str, **changes: object) -> None:
        """A token with a policy of these rules."""
        self.commit(SetPolicy("", self.now, policy("p1", rules=rules, grants=parse_rules(rules)), 0))
        made = token("a1", secret_hash=self.hasher.hash(self.log.state, SECRET), policies=("p1",))
        self.commit(SetToken("", self.now, replace(made, created_at=self.now, **changes), 0))
