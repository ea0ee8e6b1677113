"""Issuing leaves: checks, limits, the ledger and denied services.

Begin with ``issuance``.

* ``issuance``: checks, records and signs each leaf. ``batcher``: gathers leaves into batches.
* ``csr_limiter``: the signing rate, and each caller's fair share. ``places``: the same for concurrent requests.
* ``runaways``: reports callers that stay at the limit. ``denials``: denies a service new leaves.
* ``checks``: verifies signatures on a second core. ``serials``: records the serial numbers that a provider chose.
* ``trial_order``: the harmless leaf that tests whether signing works.
"""
