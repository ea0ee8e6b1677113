"""How servers know each other: their addresses, releases and membership. Their certificates come from ``keys``."""
