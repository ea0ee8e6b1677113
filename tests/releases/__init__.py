"""Files that each release stored, in one folder for each commit. ``make.py`` adds those of a new release."""
