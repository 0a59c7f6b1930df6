import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { createCa, hoursMs, type PemPair } from "$lib/pki/mod.ts";
import { renewCa } from "$lib/pki/testing.ts";
import { testConfig } from "../testing.ts";
import { checkOrigin } from "../etcd/data.ts";
import type { Machine } from "../machine.ts";
import { endpointPortFault, memberFault, workerFault } from "./membership.ts";

Deno.test("memberFault() refuses configurations with which the data of etcd would be lost", async () => {
  const { config } = await testConfig();
  let hasMember = true;
  const machine = {
    config: { running: { value: { config } } },
    etcd: { data: { holdsMember: async () => hasMember } },
  } as unknown as Machine;
  const cluster = { ...config.cluster, aescbcEncryptionSecret: btoa("x".repeat(32)) };
  const withDisk = (mountpoint: string) => {
    const disks = [{ device: "/dev/sdb", partitions: [{ mountpoint }] }];
    return { ...config, machine: { ...config.machine, disks } };
  };
  const faults = [
    [{ ...config, cluster }, /^cluster\.aescbcEncryptionSecret: /],
    [withDisk("/var/lib/etcd"), /^machine\.disks: /],
    [withDisk("/var/lib/"), /^machine\.disks: /],
  ] as const;
  for (const [next, fault] of faults) assert.match(await memberFault(next, machine) ?? "", fault);
  for (const next of [config, withDisk("/var/lib/etcd-backup"), withDisk("/var/mnt/data")]) {
    assert.equal(await memberFault(next, machine), undefined);
  }
  hasMember = false;
  for (const [next] of faults) assert.equal(await memberFault(next, machine), undefined);
});

Deno.test("memberFault() refuses to rename an encryption key, or to encrypt with a new one", async () => {
  const { config } = await testConfig();
  const machine = {
    config: { running: { value: { config } } },
    etcd: {
      data: { holdsMember: () => Promise.resolve(true) },
      access: { local: () => Promise.reject(new Error("the members are unknown")) },
    },
  } as unknown as Machine;
  const faultWith = (...encryptionKeys: { provider: string; name: string; secret?: string }[]) =>
    memberFault({ ...config, cluster: { ...config.cluster, encryptionKeys } }, machine);
  const current = { provider: "secretbox", name: "key2" };
  const added = { provider: "secretbox", name: "key3", secret: btoa("x".repeat(32)) };
  assert.match(
    await faultWith({ ...current, name: "key1" }) ?? "",
    /keep the secretbox key "key2"/,
  );
  assert.match(await faultWith(added, current) ?? "", /list the secretbox key "key2" first/);
  assert.equal(await faultWith(current, added), undefined);
});

Deno.test("memberFault() accepts another CA for etcd only in steps with which the member starts", async () => {
  await using dir = await tempDir();
  const { config } = await testConfig();
  const data = { path: `${dir.path}/etcd`, holdsMember: () => Promise.resolve(true) };
  const withCa = (ca: PemPair) => ({ ...config, cluster: { ...config.cluster, etcd: { ca } } });
  const fault = async (running: PemPair, next: PemPair) => {
    const machine = { config: { running: { value: { config: withCa(running) } } }, etcd: { data } };
    return await memberFault(withCa(next), machine as unknown as Machine) ?? "";
  };
  const now = new Date();
  const request = { kind: "ecdsa-p256", subject: { organization: ["etcd"] }, now } as const;
  const a = config.cluster.etcd!.ca;
  const b = await createCa(request);
  const accepting = { ...a, crt: a.crt + b.crt };
  const issuing = { ...b, crt: b.crt + a.crt };
  await checkOrigin(data, a.crt);
  assert.match(await fault(a, b), /^cluster\.etcd\.ca: etcd has never run with this CA/);
  const expired = await renewCa(a, new Date(now.getTime() - hoursMs(100_000)));
  assert.match(await fault(a, { ...a, crt: expired }), /cannot sign etcd's certificate/);
  assert.equal(await fault(a, { ...a, crt: await renewCa(a, now) }), "");
  assert.equal(await fault(b, a), "", "the repair of a member that has a foreign CA");
  assert.equal(await fault(a, accepting), "");
  assert.match(await fault(accepting, issuing), /etcd has never run with this CA/);
  await checkOrigin(data, accepting.crt);
  assert.match(await fault(accepting, b), /other etcd members may still use certificates/);
  assert.equal(await fault(accepting, issuing), "");
  assert.equal(await fault(issuing, b), "");
});

Deno.test("endpointPortFault() refuses a new control plane whose endpoint is its own address with the wrong port", async () => {
  const faultOf = async (endpoint: string, localAPIServerPort?: number) => {
    const { config } = await testConfig("controlplane", { endpoint });
    const { cluster } = config;
    const controlPlane = {
      ...cluster.controlPlane,
      ...(localAPIServerPort ? { localAPIServerPort } : {}),
    };
    const next = { ...config, cluster: { ...cluster, controlPlane } };
    assert.equal(endpointPortFault(next, config, ["10.5.0.2"]), undefined);
    return endpointPortFault(next, undefined, ["10.5.0.2", "fd00::2"]) ?? "";
  };
  assert.match(await faultOf("https://10.5.0.2"), /port 6443; use https:\/\/10\.5\.0\.2:6443$/);
  assert.match(await faultOf("https://[fd00:0::2]:443"), /use https:\/\/\[fd00::2\]:6443$/);
  assert.match(await faultOf("https://10.5.0.2:6443", 443), /port 443; use https:\/\/10\.5\.0\.2$/);
  assert.equal(await faultOf("https://10.5.0.2", 443), "");
  for (const endpoint of ["https://10.5.0.2:6443", "https://10.5.0.9", "https://api.example"]) {
    assert.equal(await faultOf(endpoint), "");
  }
});

/** Returns why a machine with the addresses 10.5.0.2 and fd00::2 cannot use the configuration. */
function faultOf(
  next: { readonly type?: string; readonly endpoint?: string },
  running?: { readonly type: string; readonly holdsMember: boolean },
): Promise<string | undefined> {
  const { type = "worker", endpoint = "https://10.5.0.9:6443" } = next;
  const config = { machine: { type }, cluster: { controlPlane: { endpoint } } };
  const value = running && { config: { machine: { type: running.type }, cluster: {} } };
  const machine = {
    config: { running: { value } },
    etcd: { data: { holdsMember: async () => running?.holdsMember } },
  };
  return workerFault(
    config as unknown as MachineConfig,
    machine as unknown as Machine,
    ["10.5.0.2", "fd00::2"],
  );
}

Deno.test("workerFault() refuses a worker that is the endpoint of its own control plane", async () => {
  for (const endpoint of ["https://10.5.0.2:6443", "https://[fd00:0::2]:6443"]) {
    assert.match(
      await faultOf({ endpoint }) ?? "",
      /machine's own address; apply a control plane configuration/,
    );
    assert.equal(await faultOf({ endpoint, type: "controlplane" }), undefined);
  }
  assert.equal(await faultOf({}), undefined);
  assert.equal(await faultOf({ endpoint: "https://cluster.example.com:6443" }), undefined);
});

Deno.test("workerFault() refuses to make a member of etcd a worker", async () => {
  const type = "controlplane";
  assert.match(
    await faultOf({}, { type, holdsMember: true }) ?? "",
    /run "talosctl reset --reboot/,
  );
  assert.equal(await faultOf({}, { type, holdsMember: false }), undefined);
  assert.equal(await faultOf({ type }, { type, holdsMember: true }), undefined);
});
