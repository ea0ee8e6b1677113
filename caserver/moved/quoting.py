"""The former name of ``caserver.text.quoting``."""

import sys

from caserver.common.text import quoting

sys.modules[__name__] = quoting
