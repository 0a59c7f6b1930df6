/** Opens the files on STATE. See also changes_test.ts, and luks_test.ts for `volume-secret`. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import type { Gpt } from "$lib/disk/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { inspectCertificate, keyMatches, signerOf } from "$lib/pki/mod.ts";
import type { Cloud, PlatformFacts, PlatformIo } from "$lib/platform/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest, LogStore } from "$lib/service/mod.ts";
import { AUDIT_LOG, AuditLog } from "../../cmd/machined/api/audit.ts";
import { SavedConfig } from "../../cmd/machined/config/store.ts";
import { testVolume } from "../../cmd/machined/config/testing.ts";
import { BootLogs } from "../../cmd/machined/disk/boot_logs.ts";
import { UserDiskPlaces } from "../../cmd/machined/disk/user_disk_places.ts";
import { Volumes, type VolumesDeps } from "../../cmd/machined/disk/volumes.ts";
import { ClusterRecord, type KnownCluster } from "../../cmd/machined/etcd/cluster_record.ts";
import { hasStartedWith, MemberRecord } from "../../cmd/machined/etcd/data.ts";
import { SavedCertificate } from "../../cmd/machined/identity/certificate.ts";
import { ControlPlaneNames } from "../../cmd/machined/identity/trust.ts";
import { etcSource } from "../../cmd/machined/init/rootfs.ts";
import { KnownNodes } from "../../cmd/machined/kubernetes/approval/known_nodes.ts";
import { SavedKubeletKey } from "../../cmd/machined/kubernetes/kubelet/key.ts";
import { Metadata } from "../../cmd/machined/platform/metadata.ts";
import { readPassedProbes } from "../../cmd/machined/probes/on_request.ts";
import { keepMachineId, type MachineIdDeps } from "../../cmd/machined/settings/machine_id.ts";
import { SavedNetworkValue } from "../../cmd/machined/settings/saved_network.ts";
import { SavedTime } from "../../cmd/machined/settings/saved_time.ts";
import { StableName } from "../../cmd/machined/settings/stable_name.ts";
import { linkNamesRecord, renames } from "../../cmd/networkd/link_names.ts";
import { nic, someSettings } from "../../cmd/networkd/testing.ts";
import {
  failOnLog,
  sampleCopy,
  sampleFolder,
  samplePath,
  sampleText,
  SAVED_MS,
  SIGNAL,
} from "./samples.ts";

/** Declares a test that gets its own copy of the sample volume. */
function stateTest(name: string, test: (volume: SavedConfig) => Promise<void>): void {
  Deno.test(name, async () => {
    await using copy = await sampleCopy("state");
    const volume = new SavedConfig(copy.path);
    await volume.open("/dev/test");
    await test(volume);
  });
}

Deno.test("StateFileName lists exactly the files that have a sample", async () => {
  const module = new URL("../../cmd/machined/config/state_volume.ts", import.meta.url);
  const [, type = ""] = /type StateFileName =([^;]+);/.exec(await Deno.readTextFile(module)) ?? [];
  const declared = type.match(/(?<=\| ["`])[^"`]+/g) ?? [];
  const files = await testVolume(samplePath("state")).names();
  const sampled = files.map((name) => name.replace(/\.1$/, "").replace(/-\d+\./, "-${number}."));
  assert.deepEqual(new Set(declared), new Set(sampled), "see tests/stored/README.md");
});

stateTest("SavedCertificate reads api-certificate.json", async (volume) => {
  const { secrets } = await sampleFolder();
  const { ca, crt, key } = await new SavedCertificate(volume).read();
  assert.equal(ca, secrets.ca.crt);
  assert.ok(await signerOf(crt, ca));
  assert.ok(keyMatches(crt, key));
});

stateTest("SavedKubeletKey restores kubelet-client.pem to an erased /var", async (volume) => {
  await using erased = await tempDir();
  const { secrets } = await sampleFolder();
  const pem = await sampleText("state/kubelet-client.pem");
  const certificate = join(erased.path, "kubelet-client-current.pem");
  await new SavedKubeletKey({ certificate, volume, log() {} })
    .restore(secrets.kubernetesCa.crt, inspectCertificate(pem).notBefore);
  assert.equal(await Deno.readTextFile(certificate), pem);
});

stateTest("ControlPlaneNames reads control-planes and api-servers", async (volume) => {
  assert.deepEqual(await new ControlPlaneNames(volume).read(), ["192.0.2.11", "cp1"]);
  const servers = await new ControlPlaneNames(volume, "api-servers").read();
  assert.deepEqual(servers, ["192.0.2.11", "192.0.2.12"]);
});

stateTest("AuditLog reads audit.log and its rotated half", async (volume) => {
  const logs = new LogStore();
  await new AuditLog({ logs, volume, log() {} }).load();
  const lines = new TextDecoder().decode(logs.tail(AUDIT_LOG));
  assert.deepEqual(lines.match(/(?<=MachineService\/)\w+/g), ["Reboot", "ApplyConfiguration"]);
});

stateTest("BootLogs reads the logs of earlier boots", async (volume) => {
  const bootLogs = new BootLogs({ volume, logs: new LogStore(), log: failOnLog });
  const read = async (boot: number) =>
    new TextDecoder().decode((await bootLogs.read("machined", boot, SIGNAL)).tail());
  assert.deepEqual([await read(-2), await read(-1)], ["first boot\n", "second boot\n"]);
});

stateTest("ClusterRecord reads etcd-cluster.json and its copy in /var", async (volume) => {
  const expected: KnownCluster = {
    id: "22",
    restoreRevision: 1000,
    replaced: ["11"],
    peers: [{ name: "cp2", clientUrls: ["https://192.0.2.12:2379"] }],
    replacedBy: { id: "33", restoreRevision: 2000, replaced: ["11", "22"], peer: "cp2" },
  };
  const record = new ClusterRecord(samplePath("var/etcd"), volume.file("etcd-cluster.json"));
  assert.deepEqual([await record.last(), await record.current()], [expected, expected]);
});

stateTest("MemberRecord and hasStartedWith() recognize only the saved CA", async (volume) => {
  const { secrets } = await sampleFolder();
  const data = { path: samplePath("var/etcd"), holdsMember: async () => true };
  for (const ca of [secrets.etcdCa, secrets.kubernetesCa]) {
    assert.equal(await new MemberRecord(volume).wasMember(ca.crt), ca === secrets.etcdCa);
    assert.equal(await hasStartedWith(data, ca.crt), ca === secrets.etcdCa);
  }
});

stateTest("KnownNodes reads known-nodes.json", async (volume) => {
  const known = new KnownNodes(volume.file("known-nodes.json"));
  assert.deepEqual(await known.lastListed(), [
    { name: "cp1", address: "192.0.2.11", isControlPlane: true },
    { name: "w1", address: "192.0.2.21", isControlPlane: false },
  ]);
  const removed = await known.update([], SAVED_MS + 1);
  assert.deepEqual(removed.at(-1), { name: "w2", address: "192.0.2.22", removedMs: SAVED_MS });
});

stateTest("readPassedProbes() knows every name in passed-probes", async (volume) => {
  const saved = (await sampleText("state/passed-probes")).split("\n");
  assert.deepEqual(new Set(await readPassedProbes(volume.file("passed-probes"))), new Set(saved));
});

stateTest("SavedNetworkValue reads host-entry and link-names", async (volume) => {
  const previous = (field: "hostEntry" | "linkNames") =>
    new SavedNetworkValue({ field, volume, network: new Latest(), log: failOnLog }).previous;
  assert.equal(previous("hostEntry"), "192.0.2.21 w1.example.com w1");
  const previousLinkNames = previous("linkNames");
  const network = { interfaces: [{ interface: "eth0" }] };
  const settings = someSettings({ network, previousLinkNames });
  const links = (...macs: string[]) =>
    macs.map((mac, i) => nic(i + 2, `eth${i}`, { mac: `02:00:00:00:00:${mac}` }));
  assert.equal(linkNamesRecord(settings, links("21", "22")), previousLinkNames);
  // The kernel has found the two NICs in the other order.
  assert.partialDeepStrictEqual(renames(settings, links("22", "21")), [
    { type: "link", link: { index: 3, name: "eth0" } },
  ]);
});

stateTest("keepMachineId() derives the same IDs from machine-id-source", async (saved) => {
  await using etc = await tempDir();
  const host = { platform: { has: { firmware: true } } } as MachineIdDeps["host"];
  const deps = { host, config: { saved }, runtime: { network: new Latest<NetworkStatus>() } };
  await keepMachineId({ ...deps, log() {} }, { etc: etc.path, readFirmware: () => undefined })
    .run(SIGNAL);
  const expected = {
    "machine-id": "6b11379deffa1c785fbc3cb17c14e896",
    "iscsi/initiatorname.iscsi":
      "InitiatorName=iqn.2017-11.dev.talos:7cdf92599cb6d1cd8fc669e8704249c9",
    "nvme/hostid": "7cdf9259-9cb6-d1cd-8fc6-69e8704249c9",
    "nvme/hostnqn": "nqn.2014-08.org.nvmexpress:uuid:7cdf9259-9cb6-d1cd-8fc6-69e8704249c9",
  };
  for (const [name, line] of Object.entries(expected)) {
    assert.equal(await Deno.readTextFile(etcSource(name, etc.path)), `${line}\n`);
  }
});

stateTest("StableName reads stable-name on other hardware", async (volume) => {
  const name = new StableName({ volume, uuid: undefined, network: new Latest() });
  assert.equal(await name.get(), "talos-45m-htl");
});

stateTest("SavedTime reads the earliest possible time", async (volume) => {
  const deps = { volume, isClockRight: () => false, built: "", reset: false, clock: systemClock };
  const time = new SavedTime({ ...deps, log: failOnLog });
  await time.update();
  assert.equal(time.notBeforeMs.value, SAVED_MS);
});

stateTest("Metadata uses platform.json instead of reading the metadata again", async (saved) => {
  const expected: PlatformFacts = {
    network: {
      hostname: "w1",
      interfaces: [{ interface: "eth0", mtu: 1500, dhcp: true }],
      nameservers: ["192.0.2.53"],
      searchDomains: ["example.com"],
      ignored: ["eth0: routing-policy"],
      notes: ["eth0: wakeonlan"],
    },
    externalNames: ["198.51.100.21"],
    providerId: "nocloud://w1",
    instance: { region: "r1", zone: "z1", instanceType: "small", instanceId: "i-1", spot: true },
    servers: [{ address: "192.0.2.80", port: 8080 }],
  };
  const cloud: Cloud = {
    name: "nocloud",
    format: "raw",
    servers: [],
    facts: async () => ({ network: { hostname: "forged" } }),
    userData: async () => undefined,
  };
  const facts = new Latest<PlatformFacts>();
  const deps = { cloud, saved, facts, running: new Latest(), clock: systemClock };
  await new Metadata({ ...deps, io: () => ({} as PlatformIo), log() {} }).load(SIGNAL);
  assert.deepEqual(facts.value, expected);
});

stateTest("UserDiskPlaces finds the disk in user-disks.json under a new name", async (volume) => {
  const id = "0b7e6a52-1c3d-4f5e-8a9b-0c1d2e3f4a5b";
  const removed = { id: "9a8b7c6d-1c3d-4f5e-8a9b-0c1d2e3f4a5b", hardware: "", isUserDisk: true };
  const clone = { id, hardware: "QEMU HARDDISK clone", isUserDisk: true };
  const original = { id, hardware: "QEMU HARDDISK data1", isUserDisk: true };
  const entry = { device: "/dev/sdb", partitions: [{ mountpoint: "/var/mnt/data" }] };
  const find = (...tables: typeof original[]) => {
    const readTables = async () => new Map(tables.map((one, i) => [`/dev/sd${"bc"[i]}`, one]));
    return new UserDiskPlaces({ volume, readTables, appearMs: 0, clock: systemClock, log() {} })
      .find([entry], SIGNAL);
  };
  assert.equal((await find(clone, original)).disks[0]?.device, "/dev/sdc");
  assert.deepEqual([...(await find(removed)).missing], ["machine.disks[0]"]);
});

stateTest("Volumes accepts only the partition and filesystem in volumes.json", async (volume) => {
  const gpt = { partitions: [{ name: "r-raw", id: "another partition" }] } as unknown as Gpt;
  const filesystem = { name: "xfs", uuid: "another filesystem", label: "media" };
  const deps = {
    log() {},
    mounter: { async mount() {} },
    record: volume.file("volumes.json"),
    disks: async () => [{ spec: { dev_path: "/dev/test" }, table: { gpt } }],
    discover: async () => [{ device: { name: "test" }, volume: filesystem, disk: {} }],
  } as unknown as VolumesDeps;
  const problems = await new Volumes(() => deps).apply([
    { id: "r-raw", name: "raw", path: [], provisioning: { diskSelector: { match: "false" } } },
    {
      id: "e-media",
      name: "media",
      path: [],
      isExisting: true,
      mountPoint: join(volume.directory, "media"),
      discovery: { volumeSelector: { match: 'volume.label == "media"' } },
    },
  ], SIGNAL);
  assert.equal(problems.length, 2);
  assert.match(problems[0]?.detail ?? "", /the volume's partition is missing/);
  assert.match(problems[1]?.detail ?? "", /used filesystem 3c1f7e0a-52b4-4d6c-9e8f-a1b2c3d4e5f6/);
});
