"""The former name of ``caserver.text.text_files``."""

import sys

from caserver.common.text import text_files

sys.modules[__name__] = text_files
