/** Tests with real mounts, in a directory that stands for the root of a node. */
import assert from "node:assert/strict";
import { dirname } from "node:path/posix";
import { bindMount, mount, MS, remount, UMOUNT, unmount } from "$ffi/mount.ts";
import { rootTest } from "$ffi/testing.ts";
import { mountOverlayFilesystems, OVERLAYS } from "./overlays.ts";
import { unmountOverlayFilesystems } from "./unmount.ts";

/** A node with a read-only /opt that has one plugin. Only its /var outlasts `boot`. */
async function makeNode() {
  const base = await Deno.makeTempDir({ prefix: "overlays-" });
  const root = `${base}/root`;
  const disk = `${base}/disk`;
  for (const path of [root, disk]) await Deno.mkdir(path);
  const lines: string[] = [];
  let isUp = false;
  async function write(path: string, text: string) {
    await Deno.mkdir(dirname(`${root}${path}`), { recursive: true });
    await Deno.writeTextFile(`${root}${path}`, text);
  }
  return {
    disk,
    lines,
    write,
    read: (path: string) => Deno.readTextFile(`${root}${path}`).catch(() => undefined),
    async boot({ isVarWritable = true } = {}) {
      if (isUp) unmount(root, UMOUNT.DETACH);
      mount({ source: "root", target: root, type: "tmpfs" });
      isUp = true;
      for (const path of [...OVERLAYS, "/var"]) {
        if (!path.startsWith("/opt")) await Deno.mkdir(`${root}${path}`, { recursive: true });
      }
      await write("/opt/cni/bin/bridge", "signed");
      bindMount(`${root}/opt`, `${root}/opt`, { flags: MS.RDONLY });
      bindMount(disk, `${root}/var`);
      if (!isVarWritable) remount(`${root}/var`, MS.BIND | MS.RDONLY);
      const mounter = { mount, bindMount, setPropagation() {} };
      await mountOverlayFilesystems({ mounter, root, log: (line) => lines.push(line) })
        .run(new AbortController().signal);
    },
    async [Symbol.asyncDispose]() {
      if (isUp) unmount(root, UMOUNT.DETACH);
      await Deno.remove(base, { recursive: true });
    },
  };
}

rootTest(
  "mountOverlayFilesystems() keeps data in /opt over a reboot, but no programs",
  async () => {
    await using node = await makeNode();
    await node.boot();
    const programs = ["/opt/cni/bin/added", "/opt/containerd/bin/runc", "/etc/cni/net.d/a.conf"];
    const data = "/opt/local-path-provisioner/pvc-1/starts";
    for (const path of [data, "/opt/cni/bin/bridge", ...programs]) {
      await node.write(
        path,
        "of a pod",
      );
    }
    await node.write("/var/system/opt/cni/bin/added", "of a pod");
    await node.boot();
    assert.equal(await node.read(data), "of a pod");
    assert.equal(await node.read("/opt/cni/bin/bridge"), "signed");
    for (const path of programs) assert.equal(await node.read(path), undefined, path);
  },
);

for (const link of ["system", "system/opt", "system/opt/cni", "system/opt/containerd"]) {
  rootTest(`mountOverlayFilesystems() does not follow a link at /var/${link}`, async () => {
    await using node = await makeNode();
    await Deno.mkdir(dirname(`${node.disk}/${link}`), { recursive: true });
    await Deno.mkdir(`${node.disk}/other`);
    await Deno.symlink(`${node.disk}/other`, `${node.disk}/${link}`);
    await node.boot();
    assert.ok((await Deno.lstat(`${node.disk}/${link}`)).isDirectory);
    assert.deepEqual(await Array.fromAsync(Deno.readDir(`${node.disk}/other`)), []);
  });
}

rootTest("mountOverlayFilesystems() leaves /opt read-only if it cannot write to /var", async () => {
  await using node = await makeNode();
  await node.boot({ isVarWritable: false });
  await assert.rejects(node.write("/opt/data/file", ""), /Read-only/);
  await node.write("/opt/cni/bin/flannel", "");
  assert.match(node.lines.join(), /^Cannot store \/opt on \/var: /);
});

Deno.test("unmountOverlayFilesystems() unmounts /opt after the mounts in it", async () => {
  const targets = ["/var", "/opt", "/etc/cni", "/opt/cni/bin", "/opt/volume", "/optional"];
  const unmounted: string[] = [];
  await unmountOverlayFilesystems({
    mounter: { unmount: (target) => void unmounted.push(target) },
    mounts: async () => targets.map((target) => `x ${target} xfs rw 0 0\n`).join(""),
    log() {},
  }).run(new AbortController().signal);
  assert.deepEqual(unmounted, ["/opt/volume", "/opt/cni/bin", "/etc/cni", "/opt"]);
});
