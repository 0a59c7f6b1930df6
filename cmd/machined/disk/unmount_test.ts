import assert from "node:assert/strict";
import {
  MAX_HANGING,
  removeLeftovers,
  unmountAll,
  unmountStrayVolumes,
  volumeUnmounter,
} from "./unmount.ts";

Deno.test("unmountAll() continues with the other mounts when a server does not answer", async () => {
  const asked = new Set<string>();
  const lines: string[] = [];
  const mounter = {
    unmount(target: string) {
      asked.add(target);
      return new Promise<void>(() => {});
    },
  };
  const targets = ["/dev", "/proc"];
  const log = (line: string) => void lines.push(line);
  await unmountAll({ mounter, log }, (target) => targets.includes(target), 10);
  assert.deepEqual([...asked].sort(), targets);
  assert.match(
    lines[0]!,
    /^Cannot unmount \/\w+: its disk or server did not respond within 0\.01 s$/,
  );
});

Deno.test("unmountAll() leaves the rest mounted when many servers do not answer", async () => {
  let asked = 0;
  const lines: string[] = [];
  const mounts = Array.from({ length: 40 }, (_, i) => `server:/${i} /var/${i} nfs rw 0 0`);
  const deps = {
    mounter: {
      unmount() {
        asked++;
        return new Promise<void>(() => {});
      },
    },
    log: (line: string) => void lines.push(line),
    mounts: () => Promise.resolve(mounts.join("\n")),
  };
  await unmountAll(deps, () => true, 1);
  assert.equal(asked, MAX_HANGING);
  assert.equal(
    lines.at(-1),
    "leaving /var/29 and earlier mounts in place: 10 disks or servers are not responding",
  );
});

Deno.test("volumeUnmounter() keeps the volumes of running pods, with their disks", async () => {
  const kubelet = "/var/lib/kubelet";
  const stopped = [
    `/dev/rbd0 ${kubelet}/plugins/kubernetes.io/csi/rbd/1/globalmount`,
    `/dev/rbd0 ${kubelet}/pods/writer/volumes/kubernetes.io~csi/pvc/mount`,
    `/dev/rbd0 ${kubelet}/pods/writer/volume-subpaths/pvc/app/0`,
  ];
  const kept = [
    "/dev/sdb1 /var/mnt/data",
    `/dev/sdc ${kubelet}/plugins/kubernetes.io/local-volume/mounts/osd`,
    `/dev/sdc ${kubelet}/pods/storage/volumes/kubernetes.io~local-volume/osd`,
  ];
  const unmounted: string[] = [];
  await volumeUnmounter({
    mounter: { unmount: (target) => void unmounted.push(target) },
    mounts: async () => [...stopped, ...kept].map((line) => `${line} ext4 rw 0 0\n`).join(""),
    log() {},
  })(new Set(["storage"]));
  assert.deepEqual(unmounted, stopped.map((line) => line.split(" ")[1]).reverse());
});

Deno.test("volumeUnmounter() occupies no more threads while an unmount hangs", async () => {
  let asked = 0;
  const unmount = volumeUnmounter({
    mounter: { unmount: () => new Promise<void>(() => asked++) },
    mounts: async () => "server:/ /var/lib/kubelet/pods/a/volumes/nfs/b nfs rw 0 0\n",
    log() {},
  }, 1);
  for (const _group of [1, 2]) await unmount(new Set());
  assert.equal(asked, 1);
});

Deno.test("removeLeftovers() kills pods, and unmounts the root filesystems of containers", async () => {
  const cgroups = await Deno.makeTempDir();
  await Deno.mkdir(`${cgroups}/kubepods`);
  const rootfs = "/system/run/cri/io.containerd.runtime.v2.task/k8s.io/a/rootfs";
  const targets = ["/run", "/system/run/containerd/installer", rootfs];
  const done: string[] = [];
  await removeLeftovers({
    mounter: { unmount: (target) => void done.push(target) },
    log: (line) => done.push(line),
    mounts: async () => targets.map((target) => `overlay ${target} overlay rw 0 0\n`).join(""),
  }, cgroups);
  assert.equal(await Deno.readTextFile(`${cgroups}/kubepods/cgroup.kill`), "1");
  await Deno.remove(cgroups, { recursive: true });
  assert.deepEqual(done, [rootfs]);
});

Deno.test("unmountStrayVolumes() unmounts only disks and NFS exports outside /var", async () => {
  const stray = ["nas:/export /run/backup", "/dev/mapper/secret /tmp/a", "/dev/loop3 /mnt"];
  const kept = ["tmpfs /run", "nsfs /run/netns/a", "/dev/vda4 /system/state", "/dev/vda5 /var"];
  const unmounted: string[] = [];
  await unmountStrayVolumes({
    mounter: { unmount: (target) => void unmounted.push(target) },
    mounts: async () => [...kept, ...stray].map((line) => `${line} any rw 0 0\n`).join(""),
    log() {},
  }).run(new AbortController().signal);
  assert.deepEqual(unmounted, ["/mnt", "/tmp/a", "/run/backup"]);
});
