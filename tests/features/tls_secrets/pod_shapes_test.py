"""The time at which a pod has copied a Secret, for each shape of pod."""

from math import inf

import msgspec
import pytest

from caserver.host.signer.tls_secrets.objects import PodWithSecrets
from tests.testkit.doubles.kubernetes import stamp

WHOLE = {"volumeMounts": [{"name": "tls"}]}
SUB_PATH = {"volumeMounts": [{"name": "tls", "subPath": "ca.crt"}]}
SUB_PATH_EXPR = {"volumeMounts": [{"name": "tls", "subPathExpr": "$(FILE)"}]}
STORE = {"volumeMounts": [{"name": "store"}]}
BOTH = {"volumeMounts": [{"name": "tls"}, {"name": "store"}]}
FILLED = [{"name": name} for name in ("tls", "other", "script", "labels", "tools")]
READER = {"volumeMounts": [*FILLED, {"name": "store", "readOnly": True}]}
ONE_VARIABLE = {"env": [{"name": "CA", "valueFrom": {"secretKeyRef": {"name": "web-tls", "key": "ca.crt"}}}]}
VARIABLE = {"envFrom": [{"secretRef": {"name": "web-tls"}}]}
SIDECAR = {"restartPolicy": "Always"}
WAITS = {"waiting": {"reason": "CrashLoopBackOff"}}


def runs(since):
    return {"running": {"startedAt": stamp(since)}}


def ended(began, code=0):
    return {"terminated": {"exitCode": code, "startedAt": stamp(began), "finishedAt": stamp(began + 50)}}


# The init container with its state, the main container with its state, and the time of the copy.
SHAPES = {
    "a plain mount": ({}, ended(100), WHOLE, runs(200), inf),
    "subPath": ({}, ended(100), SUB_PATH, runs(200), 200),
    "a variable": ({}, ended(100), ONE_VARIABLE, runs(200), 200),
    "subPathExpr": ({}, ended(100), SUB_PATH_EXPR, runs(200), 200),
    "subPath in a crash loop": ({}, ended(100), SUB_PATH, WAITS, inf),
    "subPath in an ended container of a Job": ({}, ended(100), SUB_PATH, ended(200), inf),
    "a keystore": (BOTH, ended(100), STORE, runs(200), 100),
    "a keystore from variables": (VARIABLE | STORE, ended(100), STORE, runs(200), 100),
    "a keystore for a crash loop": (BOTH, ended(100), STORE, WAITS, 100),
    "a keystore that is being made": (BOTH, runs(100), STORE, WAITS, 100),
    "a keystore beside a variable": (BOTH, ended(100), VARIABLE | STORE, runs(200), 100),
    "a keystore for a program that only reads": (BOTH, ended(100), READER, runs(200), 100),
    "a keystore beside a plain mount": (BOTH, ended(100), BOTH, runs(200), 100),
    "an init container that will run again": (BOTH, ended(100, code=1), STORE, WAITS, inf),
    "a pending pod": (BOTH, {}, STORE, {}, inf),
    "an init container without the Secret": (STORE, ended(100), BOTH, runs(200), inf),
    "an init container that can write to no volume": (READER, ended(100), READER, runs(200), inf),
    "an init container with a volume of its own": (BOTH, ended(100), WHOLE, runs(200), inf),
    "an init container that waits for the files": (WHOLE, ended(100), WHOLE, runs(200), inf),
    "an init container that still waits": (SUB_PATH, runs(100), WHOLE, WAITS, inf),
    "a sidecar": (WHOLE | SIDECAR, runs(100), {}, runs(200), inf),
    "a sidecar between two runs": (WHOLE | SIDECAR, ended(100), {}, runs(200), inf),
    "a restarted sidecar with a second copy": (SUB_PATH | SIDECAR, runs(300), SUB_PATH, runs(200), 200),
    "a sidecar with subPath": (SUB_PATH | SIDECAR, runs(100), WHOLE, runs(200), 100),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_the_time_of_the_copy(shape):
    init, init_state, main, main_state, copied_at = SHAPES[shape]
    spec = {
        "volumes": [
            {"name": "tls", "projected": {"sources": [{"secret": {"name": "web-tls"}}]}},
            {"name": "other", "secret": {"secretName": "password"}},
            {"name": "script", "configMap": {"name": "migration"}},
            {"name": "labels", "downwardAPI": {"items": []}},
            {"name": "tools", "image": {"reference": "tools"}},
            {"name": "store", "emptyDir": {}},
        ],
        "initContainers": [{"name": "init", **init}],
        "containers": [{"name": "main", **main}],
    }
    status = {
        "initContainerStatuses": [{"name": "init", "state": init_state}],
        "containerStatuses": [{"name": "main", "state": main_state}],
    }

    pod = msgspec.convert({"metadata": {}, "spec": spec, "status": status}, PodWithSecrets)

    assert pod.secrets == {"web-tls": copied_at, "password": inf}
