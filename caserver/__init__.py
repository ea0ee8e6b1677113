"""A replicated certificate authority for service meshes that speaks Consul's Connect CA API.

``docs/architecture.md`` follows a leaf and a rotation through the modules. ``caserver help architecture`` shows it, too.
"""

__path__.append(f"{__path__[0]}/moved")
