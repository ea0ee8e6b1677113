"""The former name of ``caserver.text.quoting``."""

import sys

from caserver.text import quoting

sys.modules[__name__] = quoting
