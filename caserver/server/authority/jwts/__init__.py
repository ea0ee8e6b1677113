"""JWT-SVIDs: signs them, and keeps their keys.

* ``signing``: permission, claims and lifetime of a token. ``keys``: turns the issuer on and off, and rotates its keys.
* ``settings``: checks a change of the settings. ``issuer_url``: checks the URL, and warns of clouds that would refuse it.
"""
