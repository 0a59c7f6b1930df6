name: Release

on:
  push:
    tags: ["v*"]

permissions: {}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
    permissions:
      contents: read

  release:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    environment: release
    permissions:
      contents: write # creates the release
      packages: write # pushes the images
    env:
      # Debian 12, on which builds are tested. Its compilers and compressors determine the bytes.
      BUILDER: node:22-bookworm@sha256:8a34c4ab3ea2c5cd194f07e317b2a8f09461d3c8b05c4e34c8ccd56d56024c4d
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Build, verify and push
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
          REGISTRY_USERNAME: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ github.token }}
        run: |
          key="$RUNNER_TEMP/signing.key"
          trap 'rm -f "$key"' EXIT
          (umask 077 && printenv SIGNING_KEY > "$key")
          docker run --rm --env REGISTRY_USERNAME --env REGISTRY_PASSWORD \
            --env GIT_CONFIG_PARAMETERS="'safe.directory=/src'" \
            --volume "$PWD:/src" --volume "$key:/signing.key:ro" --workdir /src "$BUILDER" \
            npx -y deno@2.9.6 task release --key /signing.key --tag "$GITHUB_REF_NAME" \
            --to "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
      - name: Create a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --notes "CHANGELOG.md lists the changes; docs/install.md says how to verify the files." \
            dist/release/*
