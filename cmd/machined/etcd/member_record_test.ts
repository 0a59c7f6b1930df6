import assert from "node:assert/strict";
import { Containerd } from "$lib/containerd/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { createCa } from "$lib/pki/mod.ts";
import { renewCa } from "$lib/pki/testing.ts";
import { LogStore } from "$lib/service/mod.ts";
import { testVolume } from "../config/testing.ts";
import {
  containerdSkipReason,
  imageOf,
  serveImage,
  TestContainerd,
} from "../containers/testing.ts";
import { putControlPlane, testSecrets } from "../testing.ts";
import { DataDirectory, MemberRecord } from "./data.ts";
import { etcdService, type EtcdServiceDeps } from "./service.ts";

const now = new Date();
const CAS = await Promise.all(
  [0, 1, 2].map(() => createCa({ kind: "ecdsa-p256", subject: { commonName: "etcd" }, now })),
);
const ca = (index: number) => CAS[index]!.crt;

Deno.test("MemberRecord remembers the membership in a cluster with the same CA", async () => {
  await using dir = await tempDir();
  const memberRecord = () => new MemberRecord(testVolume(dir.path));
  assert.equal(await memberRecord().wasMember(ca(1)), false);
  const first = memberRecord();
  await first.record(ca(1));
  assert.equal(await memberRecord().wasMember(ca(1)), true);
  assert.equal(
    await memberRecord().wasMember(ca(1) + ca(2)),
    true,
    "a CA rotation",
  );
  assert.equal(await memberRecord().wasMember(await renewCa(CAS[1]!, now)), true, "the same key");
  assert.equal(await memberRecord().wasMember(ca(2)), false, "another cluster");
});

Deno.test("MemberRecord writes nothing until STATE is mounted", async () => {
  await using dir = await tempDir();
  let isMounted = false;
  const memberRecord = new MemberRecord(testVolume(dir.path, () => isMounted));
  await memberRecord.record(ca(1));
  assert.deepEqual(await Array.fromAsync(Deno.readDir(dir.path)), []);
  isMounted = true;
  await memberRecord.record(ca(1));
  assert.equal(await memberRecord.wasMember(ca(1)), true);
});

Deno.test({
  name: "etcdService() records the membership of the only member of a new cluster",
  ignore: containerdSkipReason() !== undefined,
  async fn() {
    await using stack = new AsyncDisposableStack();
    const { path } = stack.use(await tempDir());
    const rig = stack.use(await TestContainerd.start());
    const registry = stack.adopt(serveImage(await imageOf({})), (one) => one.close());
    await rig.mirror("registry.test", registry.port);
    const world = stack.use(new ControllerHarness([]));
    await putControlPlane(world);
    const { etcdCA } = (await testSecrets()).rootEtcd;
    const cluster = { etcd: { ca: etcdCA, image: "registry.test/etcd:v1" } };
    const response = { header: { member_id: "1", revision: "1" }, members: [{ ID: "1" }] };
    const memberRecord = new MemberRecord(testVolume(path));
    const machine = {
      config: { running: { value: { config: { machine: {}, cluster } } } },
      runtime: world,
      controlPlane: { async switchOff() {}, switchOn() {} },
      logs: new LogStore(),
      containers: {
        containerd: stack.use(new Containerd(rig.socket, "system")),
        images: { hostsDirectory: rig.hosts, architecture: "amd64" },
      },
      etcd: {
        access: {
          local: async () => ({ call: async () => response, [Symbol.dispose]() {} }),
          others: async () => [],
          findRunning: async () => undefined,
        },
        data: new DataDirectory(`${path}/etcd`),
        memberRecord,
        clusterRecord: { current: async () => undefined },
        bootstrap: { requested: true },
        controlPlaneNames: { candidates: async () => [], read: async () => [] },
      },
    } as unknown as EtcdServiceDeps["machine"];
    const hostNames = () => ({ hostname: "a", addresses: ["10.5.0.2"] });
    const service = etcdService({ machine, hostNames, pkiDirectory: `${path}/pki` });
    const { signal } = new AbortController();
    await service.prepare?.(signal, { preparing() {} });
    assert.equal(await memberRecord.wasMember(etcdCA.crt), false);
    await service.health?.check(signal);
    assert.equal(await memberRecord.wasMember(etcdCA.crt), true);
  },
});
