"""The known issuers of JWTs, and the settings that are unsafe with them.

* ``table``: for each platform, the claims that name a customer or one machine.
* ``risks``: warns of binding rules that are open to other customers, and of claims that machines share.
"""
