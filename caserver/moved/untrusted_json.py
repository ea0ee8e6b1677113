"""The former name of ``caserver.text.untrusted_json``."""

import sys

from caserver.common.text import untrusted_json

sys.modules[__name__] = untrusted_json
