"""Names and lifetimes that operators grant to services and hosts.

* ``claims``: whether a service or host may get a DNS name or an IP address.
* ``services``: changes the grant of a service, and names the effect on its holders.
"""
