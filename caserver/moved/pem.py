"""The former name of ``caserver.text.pem``."""

import sys

from caserver.common.text import pem

sys.modules[__name__] = pem
