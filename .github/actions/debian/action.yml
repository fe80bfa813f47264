name: Set up Debian
description: Prepares the Rust container image for the tests and the packages
runs:
  using: composite
  steps:
    # Debian 12 has Node.js 18, and the TypeScript SDK is tested on 20 and 24.
    - uses: actions/setup-node@v4
      with:
        node-version: 24
    - shell: bash
      run: echo "DTASK_NODE_24=$(command -v node)" >> "$GITHUB_ENV"
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - shell: bash
      run: |
        rustup component add clippy rustfmt
        # The checkout belongs to the runner's user, and the container runs as root.
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        echo DTASK_INSTALL_PACKAGES=yes >> "$GITHUB_ENV"
