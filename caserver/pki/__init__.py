"""X.509 for the mesh: keys, CSRs, certificates, chains and TLS contexts.

Everything is pure: times, serial numbers and keys are arguments. Begin with ``certificates``.

* ``certificates``: the fields and extensions of roots and leaves. ``leaf_der``: encodes leaves fast.
  ``leaf_check``: checks the result.
* ``keys``: reads keys, and refuses weak ones. ``key_algorithm``: explains an unsupported key.
  ``strength``: the keys that security level 3 of OpenSSL refuses. ``post_quantum/``: ML-DSA.
* ``csr``: makes and checks CSRs. ``csr_names``: compares their further names with the grant.
* ``subjects``: parses a subject. ``key_proof``: a kubelet's proof in place of a CSR.
* ``serials``: serial numbers. ``key_marks``: the digest of the key in them. ``sizes``: the size limit of a chain.
* ``spiffe``: valid trust domains and SPIFFE IDs. ``dns_names``: templates of DNS names.
  ``granted_names``: the spelling and the limits of granted names.
* ``chain``: checks a provider's leaf, and connects old and new roots.
  ``carried_path``: the cross-signed certificates of a new leaf.
* ``one_path``: reduces a chain for verifiers that search no path.
  ``proof``, ``handshakes``: test a rotation with TLS in memory.
* ``operator_root``: refuses an unfit ``RootCert``. ``given_chain``: orders and checks the chain from an external CA.
* ``paths``, ``name_constraints``: what Go and OpenSSL reject. ``x509_svid``: the SPIFFE rules for a peer's certificate.
* ``java_paths``, ``java_names``, ``java_policies``: what only Java rejects.
  ``java_crash``: name constraints that crash it.
* ``diagnosis``: why a certificate is rejected. ``peer_roots``: which roots a TLS server trusts.
  ``peer_requests``: whom it admits, if it refuses clients only after the handshake.
  ``client_cas``: the CAs that it names. ``checks``: the result of such a check.
* ``tls``: versions and ciphers of all TLS contexts. ``ca_list``: the signed list of the CAs of HTTPS.
* ``jws``: signatures and algorithms of JWTs. ``jwt_svid``, ``jwt_key``: the validation and keys of JWT-SVIDs.
  ``cloud_limits``: what clouds accept.
* ``host_proof``: the JWT with which a host logs in. ``effect_report``: the format of a holder's report.
  ``leaf_proof``: how a host that a restore has lost proves the keys of its leaves.
* ``spiffe_bundle``: reads the bundle of a partner. ``omitted_roots``: names the roots that ours lacks.
* ``partner_string``: the word that partners exchange. ``bundle_list``: the bundles that hosts get beside the roots.
* ``outline``: a few facts of a certificate for display. ``der``: splits and joins DER.
  ``extension_lists``: reads extensions as earlier releases did.

This wing may import ``common`` and ``errors``.
"""

import warnings

# cryptography warns its caller of flaws in other people's certificates, such as SPIRE's country ARPA, whenever a field is read.
# Our checks report the flaws that matter. The filter covers only calls from this package.
warnings.filterwarnings("ignore", category=UserWarning, module=r"caserver\.")
