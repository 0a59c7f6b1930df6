name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    name: Vulnerabilities and end of support
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - name: Check that each part still has support
        run: npx -y deno@2.9.6 task support
      - name: Compare the SBOM of the image with the databases of vulnerabilities
        if: ${{ !cancelled() }}
        # Go checks the scanner against its database of checksums.
        run: |
          GOBIN="$RUNNER_TEMP/bin" go install github.com/google/osv-scanner/v2/cmd/osv-scanner@v2.6.0
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          deno() { sudo env "PATH=$RUNNER_TEMP/bin:$PATH" npx -y deno@2.9.6 "$@"; }
          deno task setup image
          deno task image --fast
          deno task advisories

  conformance:
    name: Conformance suite of Kubernetes
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Run the suite
        shell: bash
        run: |
          deno() { sudo env "PATH=$PATH" npx -y deno@2.9.6 "$@"; }
          deno task conformance | tee -a "$GITHUB_STEP_SUMMARY"

  test:
    name: Tests ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        part:
          - --all --shard=1/2
          - --all --shard=2/2
          - --long --shard=1/12
          - --long --shard=2/12
          - --long --shard=3/12
          - --long --shard=4/12
          - --long --shard=5/12
          - --long --shard=6/12
          - --long --shard=7/12
          - --long --shard=8/12
          - --long --shard=9/12
          - --long --shard=10/12
          - --long --shard=11/12
          - --long --shard=12/12
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          # One test builds the previous release from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - name: Run the tests
        # The tests start containers in user namespaces, and need root for loop devices.
        run: |
          deno() { sudo env "PATH=$PATH" CI=true npx -y deno@2.9.6 "$@"; }
          deno task setup cross arm64-tests
          deno task test ${{ matrix.part }}
