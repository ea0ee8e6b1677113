"""Files that declare the mesh: ``apply``, ``export`` and ``validate``, and the conditional writes below them."""
