"""The files that commands read and write on this machine.

* ``out_files``: whether ``-out`` replaces a file or sets it aside. ``standard_streams``: a dash in place of a file.
  ``secret_files``: files of cluster secrets, plain or sealed.
* ``seal_flags``, ``seal_commands``: turn ``-seal-with`` and ``-open-with`` into settings.
* ``init_texts``: the templates of ``init``. ``places``: the paths that ``install`` writes.
* ``folder_check``, ``folder_check_names``: whether an admin's folder could restore the backups.
  ``folder_secrets``: whether its secrets open and fit.
"""
