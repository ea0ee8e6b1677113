"""A host with its port, as URLs and Consul write them."""

PORT_MAX = 65535


def host_port(host: str, port: object) -> str:
    """Return ``host:port``, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
