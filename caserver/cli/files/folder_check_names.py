"""The names of the checks of an admin shell's folder."""

FOLDER = "folder"  # the check of the secrets that a new backup needs
OLD_BACKUPS = "old backups"  # the check of the former secrets
