name: Set up the runner
description: Installs what the make targets do not install themselves, and restores their cache.
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
    - shell: bash
      run: |
        sudo install "$(command -v micromamba)" /usr/local/bin
        sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
        sudo sh scripts/packages.sh /usr/share/keyrings/debian-archive-keyring.gpg:debian-archive-keyring
    - uses: actions/cache@v4
      with:
        path: ${{ runner.temp }}/guest-kernel
        key: guest-kernel-${{ hashFiles('tests/toolkit/vm/*') }}
