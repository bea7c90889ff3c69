# Fails if RustSec lists a vulnerability in a dependency. Pushes do not run this workflow, so that a new advisory blocks
# no other change. It is separate from ci.yml, because GitHub disables a scheduled workflow after 60 idle days.
name: Advisories

on:
  schedule:
    - cron: "17 5 * * 1" # Mondays
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked cargo-audit
      - run: cargo audit
