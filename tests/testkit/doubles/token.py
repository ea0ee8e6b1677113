"""A token in memory, for the real provider ``pkcs11``. ``features/hsm/module_test.py`` shows that SoftHSM behaves alike."""

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding

from caserver.common.environment import InlineWorkers
from caserver.errors import ProviderUnavailable
from caserver.pki.keys import is_ec, public_key_der
from caserver.server.providers.pkcs11.factory import Pkcs11Factory
from caserver.server.providers.pkcs11.jobs import Create, Destroy, Find, FoundKey, Result, Sign
from tests.testkit.doubles.fakes import SeededEntropy


class MemoryToken:
    """The keys, which several servers may share."""

    def __init__(self, seed=4711):
        self._entropy = SeededEntropy(seed)
        self.made = {}  # by label
        self.foreign = {}  # an operator's, by label

    def keys(self, label):
        return [each[label] for each in (self.made, self.foreign) if label in each]

    def do(self, job):
        match job:
            case Find():
                return Result(keys=tuple(map(_found, self.keys(job.label))))
            case Create():
                if job.label not in self.made:
                    self.made[job.label] = self._entropy.private_key(job.key_type, job.bits)
                return Result(keys=(_found(self.made[job.label]),))
            case Destroy():
                return Result(destroyed=int(self.made.pop(job.label, None) is not None))
            case Sign():
                for key in (each for each in self.keys(job.label) if _found(each).public_key == job.public_key):
                    algorithm = getattr(hashes, job.hash_name.upper())()
                    scheme = [ec.ECDSA(algorithm, True)] if is_ec(key) else [padding.PKCS1v15(), algorithm]
                    return Result(signature=key.sign(job.message, *scheme))
                raise ProviderUnavailable(f"the token has no key with the label {job.label}")
        raise AssertionError(job)


class MemoryModule:
    """The way of one server to a token."""

    def __init__(self, token, *, after=lambda _job: None):
        self.token = token
        self.problem = ""  # while it is set, every job fails
        self._after = after  # is called when a job has had its effect

    async def run(self, jobs):
        if self.problem:
            raise ProviderUnavailable(self.problem)
        results = []
        for job in jobs:
            results.append(self.token.do(job))
            self._after(job)
        return results

    def factory(self, clock, entropy=None, server=""):
        entropy = entropy or SeededEntropy(7)
        return Pkcs11Factory(self, clock=clock, entropy=entropy, workers=InlineWorkers(), server=server)


def _found(key):
    return FoundKey(public_key_der(key.public_key()), may_leave=False)
