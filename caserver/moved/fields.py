"""The former name of ``caserver.text.fields``."""

import sys

from caserver.common.text import fields

sys.modules[__name__] = fields
