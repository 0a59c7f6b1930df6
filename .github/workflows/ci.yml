name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests take about an hour, after a runner without a cache has compiled Kubernetes.
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - name: Check the workflows
        run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
      - uses: ./.github/actions/prepare
      - name: Run the gate and the tests
        # The tests start containers in user namespaces, and need root for loop devices.
        run: sudo env "PATH=$PATH" .ci/run

  # Shows whether the node works with the pinned denort. If not, a release has the portable node.
  compiled:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Build the compiled node, boot it, and call it with the compiled talosctl
        run: |
          if jq -e '.denort == {}' mkimage/packages.lock.json; then
            echo "Skipped: no denort is pinned, so releases are portable." >> "$GITHUB_STEP_SUMMARY"
            exit 0
          fi
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          root() { sudo env "PATH=$PATH" "$@"; }
          root npx -y deno@2.9.6 task setup machine image media uefi
          root npx -y deno@2.9.6 task image --compiled
          root npx -y deno@2.9.6 task compile --only talosctl
          root dist/talosctl cluster create --provisioner qemu --skip-kubernetes \
            --vmlinuz-path dist/vmlinuz-amd64 --initrd-path dist/initramfs-amd64.xz
          root dist/talosctl version | tee -a "$GITHUB_STEP_SUMMARY"
          test "$(grep -c '(compiled)' "$GITHUB_STEP_SUMMARY")" = 2
