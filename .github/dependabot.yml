version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
  # Versions beyond the ranges of pyproject.toml. Run `scripts/lock.py --newest` on such a pull request.
  # workflows/locks.yml proposes the versions within the ranges.
  - package-ecosystem: pip
    directory: /
    versioning-strategy: increase-if-necessary
    schedule:
      interval: weekly
