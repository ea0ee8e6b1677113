"""The names that OpenSSL gives to failed handshakes. This module does not load ssl, so every command can use it."""

# Errors for an answer without TLS; the name depends on the version of OpenSSL.
NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")


class GreetsFirst(OSError):
    """A server sends a greeting before its client has sent anything, as MariaDB and mail servers do."""

    def __init__(self) -> None:
        super().__init__("the program greets before TLS")
