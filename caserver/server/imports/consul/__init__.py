"""Takes over the CA of Consul from the file of ``consul snapshot save``. Nothing here reads a clock or draws a number."""
