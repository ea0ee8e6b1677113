"""HTTP connections: bytes become requests, within limits. Nothing here knows a route."""
