import assert from "node:assert/strict";
import { UIDS } from "$lib/role/paths.ts";
import { criContainerdConfig, etcFiles, systemContainerdConfig } from "./rootfs.ts";

const FILES = etcFiles({ tag: "v1.2.3", sha: "abc", built: "1970-01-01T00:00:00Z" });

Deno.test("etcFiles() has no shadow file and no user with a shell", () => {
  assert.equal(FILES.shadow, undefined);
  for (const row of FILES.passwd!.trim().split("\n")) {
    const fields = row.split(":");
    assert.equal(fields[1], "x", row);
    assert.equal(fields[6], "/usr/sbin/nologin", row);
  }
});

Deno.test("etcFiles() contains users and groups of the services, and no others", () => {
  const users = FILES.passwd!.trim().split("\n").map((row) => row.split(":").slice(0, 3));
  const expected = Object.entries(UIDS).map(([name, id]) => [name, "x", String(id)]);
  assert.deepEqual(users, [["root", "x", "0"], ...expected]);
  const groups = FILES.group!.trim().split("\n").map((row) => row.split(":").slice(0, 3));
  assert.deepEqual(groups, users);
});

Deno.test("etcFiles() contains name and version of the system", () => {
  assert.match(FILES["os-release"]!, /^NAME="Talos"\nID=talos\nVERSION_ID=v1\.2\.3\n/);
});

Deno.test("systemContainerdConfig() disables the Kubernetes plugins", () => {
  assert.match(systemContainerdConfig(), /^version = 4\n[^]*"io\.containerd\.grpc\.v1\.cri"/);
});

Deno.test("criContainerdConfig() keeps the CRI enabled and has no setting that bypasses the transfer service", () => {
  // With any of these settings, containerd bypasses the transfer service and pulls images itself.
  const text = criContainerdConfig();
  assert.doesNotMatch(
    text,
    /max_concurrent_downloads|discard_unpacked_layers|registry\.(configs|mirrors)/,
  );
  assert.doesNotMatch(text, /disabled_plugins[^\]]*io\.containerd\.(grpc|cri)/);
});
