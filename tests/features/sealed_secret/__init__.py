"""A cluster secret that commands of the operator seal and open."""
