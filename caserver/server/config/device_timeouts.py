"""Default timeouts of a device, in seconds. The child that loads a module needs them, and must start quickly."""

SIGN_TIMEOUT, LOGIN_TIMEOUT, KEY_TIMEOUT = 3.0, 15.0, 40.0
