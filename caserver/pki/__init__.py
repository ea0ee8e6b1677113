"""X.509 for the mesh: keys, CSRs, certificates, chains and TLS contexts.

Everything is pure: times, serial numbers and keys are arguments. Begin with ``certificates``, which defines roots and leaves.
``chain`` checks leaves and connects old and new roots, and ``proof`` tests a rotation with real TLS handshakes.

This wing may import ``common`` and ``errors``.
"""

import warnings

# cryptography warns its caller of flaws in other people's certificates, such as SPIRE's country ARPA, whenever a field is read.
# Our checks report the flaws that matter. The filter covers only calls from this package.
warnings.filterwarnings("ignore", category=UserWarning, module=r"caserver\.")
