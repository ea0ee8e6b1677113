"""Programs on an OpenSSL with ML-DSA, from ``scripts/new-openssl``. ``PYTHON`` and ``CASERVER`` run this checkout.

That Python has the packages of ``requirements.lock``, but no pytest. Give ``CASERVER`` to a ``Node``, a ``Region`` or a
``WorkloadAgent`` as its ``program``.
"""

from __future__ import annotations

import pytest

from tests.testkit.processes.cluster import ROOT

PYTHON, CASERVER, NGINX = (ROOT / ".venv/new-openssl/bin" / each for each in ("python", "caserver", "nginx"))
# A program of the distribution that loads these in place of its OpenSSL 3.0 has ML-DSA, too.
LIBRARIES = [NGINX.resolve().parents[1] / "lib" / name for name in ("libssl.so.3", "libcrypto.so.3")]
SETTINGS = (
    NGINX.resolve().parents[1] / "ssl/openssl.cnf"
)  # for a Python with an OpenSSL of its own; a system's file may exclude ML-DSA

needs_new_openssl = pytest.mark.skipif(not NGINX.exists(), reason="needs the programs of scripts/new-openssl")
