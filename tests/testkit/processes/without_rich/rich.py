"""Hides rich from servers. Only the test tools need it, but structlog loads it if it can, which slows down every start."""

raise ImportError("rich is no dependency of caserver")
