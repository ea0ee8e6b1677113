"""How servers know each other: their addresses, releases and certificates, and the CA of HTTPS."""
