# Proposes the newest versions that pyproject.toml allows. Dependabot cannot write our lock files.
# The repository needs the setting "Allow GitHub Actions to create and approve pull requests".
name: Update the lock files

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions: {}

jobs:
  # pip may run the code of a new package, so this job has no token that can write.
  resolve:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: python:3.14-bookworm # the oldest Python has the most dependencies
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - shell: bash
        run: |
          source scripts/environment.sh
          python scripts/lock.py --newest
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: locks
          path: requirements*.lock

  propose:
    needs: resolve
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      actions: write
      contents: write
      pull-requests: write
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      - uses: actions/download-artifact@634f93cb2916e3fdff6788551b99b062d0335ce0 # v5.0.0
        with:
          name: locks
          path: ${{ runner.temp }}/locks
      - env:
          GH_TOKEN: ${{ github.token }}
          TITLE: "locks: update the dependencies"
          REASON: These are the newest versions that pyproject.toml allows.
        run: |
          cp "$RUNNER_TEMP"/locks/requirements*.lock .
          if git diff --quiet; then exit 0; fi
          git config user.name 'github-actions[bot]'
          git config user.email '41898282+github-actions[bot]@users.noreply.github.com'
          git commit --all -m "$TITLE" -m "$REASON"
          git push --force origin HEAD:refs/heads/update-locks
          if [ -z "$(gh pr list --head update-locks)" ]; then
            gh pr create --head update-locks --title "$TITLE" --body "$REASON"
          fi
          # A push with the token of a workflow does not start CI.
          gh workflow run ci.yml --ref update-locks
