"""The set-up of a machine: ``init``, ``install`` and ``uninstall``.

* ``commands``, ``flags``: declare the three commands.
* ``init``: writes the folders of a new cluster, or of further servers. ``init_restore``: reads a lost cluster's backup.
  ``init_kubernetes``: writes a manifest. ``init_report``: prints the next steps.
* ``install``: sets up a unit of systemd. ``install_machine``: for a machine that joins with a JWT.
  ``install_wait``: waits for the first election.
* ``install_hsm``, ``install_proxy``, ``seal_unit``: adapt the unit to an HSM, a proxy and a sealed secret.
* ``uninstall``: what is removed, and what stays without ``-erase``.
* ``machine``: plans and runs the steps on files, users and units. ``installed``: reads the installed settings.
"""
