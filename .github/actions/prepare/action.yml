name: Prepare the runner
description: Sets up an Ubuntu runner for the tests, which were written on Debian 12.

runs:
  using: composite
  steps:
    - name: Free disk space
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    - name: Allow nodes to run in containers
      shell: bash
      run: |
        sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
        # The pod network needs this module, and Docker no longer loads it.
        sudo modprobe br_netfilter
        # Processes that drop root or enter a user namespace must be able to reach the checkout.
        chmod o+x "$HOME"
    - name: Install micromamba, without which the SOPS, backup and Talos client tests are skipped
      shell: bash
      run: |
        "$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/mamba" \
          --override-channels --channel conda-forge micromamba
        sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
    - name: Install the test dependencies
      shell: bash
      run: sudo env "PATH=$PATH" npx -y deno@2.9.6 task setup
    # Installing a package loads its profile, so this must come last.
    - name: Unload the AppArmor profile that keeps swtpm from reading temporary files
      shell: bash
      run: sudo apparmor_parser --remove /etc/apparmor.d/usr.bin.swtpm || echo "it was not loaded"
