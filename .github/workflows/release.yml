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

  # Compilers and installed packages run here. They get signatures, but neither the key nor a token
  # that can write.
  build:
    needs: ci
    runs-on: ubuntu-24.04
    # There is no cache. Images that cannot be pulled are compiled for both architectures, and the
    # compiled node is checked without KVM, which may take an hour to fail.
    timeout-minutes: 300
    environment: release
    permissions:
      contents: read
    env:
      # Debian 12, on which builds are tested. Its compilers and compressors determine the bytes.
      BUILDER: node:22-bookworm@sha256:8a34c4ab3ea2c5cd194f07e317b2a8f09461d3c8b05c4e34c8ccd56d56024c4d
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Check that the tag is on main
        run: git merge-base --is-ancestor "$GITHUB_SHA" origin/main
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Get the Deno of the lock file
        run: |
          locked() {
            jq -er ".npm[\"@deno/linux-x64-glibc\"].$1" "$GITHUB_WORKSPACE/mkimage/packages.lock.json"
          }
          cd "$RUNNER_TEMP"
          archive=$(npm pack --silent "@deno/linux-x64-glibc@$(locked version)")
          echo "$(locked sha256)  $archive" | sha256sum --check
          tar -xzf "$archive" --strip-components=1 package/deno
          chmod 755 deno
      - name: Start the signer, in a container without a network
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
        run: |
          mkdir "$RUNNER_TEMP/signer"
          cp mkimage/release/signer.ts "$RUNNER_TEMP/signer.ts"
          docker run --detach --name signer --network none --env SIGNING_KEY \
            --volume "$RUNNER_TEMP/deno:/usr/local/bin/deno:ro" \
            --volume "$RUNNER_TEMP/signer.ts:/signer.ts:ro" --volume "$RUNNER_TEMP/signer:/signer" \
            "$BUILDER" sh -c 'printenv SIGNING_KEY |
              deno run --no-config --no-remote --no-npm -A /signer.ts /signer/socket'
          for _ in $(seq 60); do test -S "$RUNNER_TEMP/signer/socket" || sleep 1; done
          test -S "$RUNNER_TEMP/signer/socket"
      - name: Build and verify
        # The cross compiler comes first, because an arm64 image that cannot be pulled needs it.
        run: |
          mkdir "$RUNNER_TEMP/output"
          docker run --rm --volume "$RUNNER_TEMP/deno:/usr/local/bin/deno:ro" \
            --volume "$RUNNER_TEMP/signer:/signer:ro" --volume "$PWD:/checkout:ro" \
            --volume "$RUNNER_TEMP/output:/output" "$BUILDER" \
            sh -c 'cp -r /checkout /src && cd /src && deno task setup cross &&
              deno task release "$@"' sh \
            --key /signer/socket --tag "$GITHUB_REF_NAME" --output /output/release \
            --to "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" --no-push
      - name: Stop the signer, and list what it has signed
        if: always()
        run: docker logs signer && docker rm --force signer
      - name: Refuse links, which the upload would follow outside of the container
        run: test -z "$(sudo find "$RUNNER_TEMP/output" -type l -print -quit)"
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: release
          path: ${{ runner.temp }}/output/release
          compression-level: 0
          retention-days: 7

  # This job can write, and runs no code of the repository or of the build.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write # creates the release
      packages: write # pushes the images
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: release
          path: release
      - name: Push the images
        run: |
          printenv GH_TOKEN | skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          prefix="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
          # The same installer is accepted, so that this job can be rerun after a later step fails.
          built=$(skopeo inspect --raw oci-archive:release/installer.oci.tar)
          if pushed=$(skopeo inspect --raw "docker://$prefix/installer:$GITHUB_REF_NAME") &&
            [ "$pushed" != "$built" ]; then
            echo "Cannot push $GITHUB_REF_NAME: the registry has a different build; use a new tag"
            exit 1
          fi
          push() { skopeo copy --all --preserve-digests "oci-archive:$1" "docker://$prefix/$2"; }
          for archive in release/kubelet-*.oci.tar; do
            push "$archive" "kubelet:$(basename "${archive#release/kubelet-}" .oci.tar)"
          done
          for name in controller-manager installer; do
            push "release/$name.oci.tar" "$name:$GITHUB_REF_NAME"
          done
      - name: Create a draft of the release
        run: |
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --notes "CHANGELOG.md lists the changes; docs/install.md says how to verify the files." \
            release/*
