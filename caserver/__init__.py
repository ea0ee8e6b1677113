"""A replicated certificate authority for service meshes that speaks Consul's Connect CA API.

``docs/architecture.md`` follows a leaf and a rotation through the modules. ``caserver help architecture`` shows it, too.
"""

import sys

from caserver.former import FormerPaths

sys.meta_path.append(FormerPaths())
