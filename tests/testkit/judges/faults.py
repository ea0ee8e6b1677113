"""Faults as the tests compare them."""

from caserver.health.codes import is_in_ready


def texts(faults):
    """Return the reason with its remedy, by code."""
    return {fault.code: fault.text for fault in faults}


def degraded(authority):
    """Return the ``texts`` that an authority adds to ``/v1/status/ready``."""
    return texts(fault for fault in (*authority.faults, *authority.certificate_faults) if is_in_ready(fault.code))
