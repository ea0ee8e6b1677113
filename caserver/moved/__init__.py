"""The modules that release 0.2.0 had directly in ``caserver``. Programs can still import them by those names."""
