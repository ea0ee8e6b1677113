import pytest

from tests.testkit.doubles.key_service import KeyService


@pytest.fixture
def service(tmp_path):
    return KeyService(tmp_path / "service")
