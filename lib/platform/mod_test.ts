import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { gzipSync } from "node:zlib";
import { PLATFORM_NAMES } from "$lib/cmdline/mod.ts";
import { MAX_CONFIG_BYTES } from "$lib/config/yaml.ts";
import { CLOUDS, configIn, decodeRpcPacket, encodeRpcPacket, findCloud } from "./mod.ts";
import { bytesOf, MACHINE, type Offer, offerIo, OFFERS, ovfEnvironment } from "./testing.ts";

const CONFIG = "version: v1alpha1\n";
const PUBLIC = [MACHINE.publicAddress];
const cloudOf = (variant: string) => findCloud(variant.split("/")[0]!)!;
const base64 = (data: string | Uint8Array) => Buffer.from(data).toString("base64");
const configOf = async (data: Uint8Array | undefined) =>
  Buffer.from(await configIn(data)).toString();

/** The host name, the external names, the provider ID and the static addresses. */
const EXPECTED: Readonly<Record<string, readonly [string, string[], string?, string[]?]>> = {
  "aws": ["node-7.ec2.internal", PUBLIC, "aws:///us-east-1a/i-123"],
  "azure": [
    "node-7",
    PUBLIC,
    "azure:///subscriptions/S1/resourceGroups/nodes/providers/Microsoft.Compute/" +
    "virtualMachines/Resource-name",
  ],
  "digital-ocean": [
    "node-7",
    PUBLIC,
    "digitalocean://2756294",
    ["10.8.0.7/24", "10.17.0.5/16", "169.254.0.1/16"],
  ],
  "gcp": ["node-7.c.project-1.internal", PUBLIC, "gce://project-1/europe-west1-b/node-7"],
  "hcloud": ["node-7", PUBLIC, "hcloud://42", ["2001:db8::1/64"]],
  "nocloud": ["node-7", [], "", ["10.8.0.7/24"]],
  "nocloud/net": ["node-7", []],
  "openstack": ["node-7.nova", PUBLIC, "openstack:///83679162-1378", ["10.8.0.7/24"]],
  "openstack/drive": ["node-7.nova", PUBLIC, "openstack:///83679162-1378", ["10.8.0.7/24"]],
  "vmware": ["node-7", [], "", ["10.8.0.7/24"]],
  "vmware/cd": ["node-7", []],
};

Deno.test("PLATFORM_NAMES lists metal and every cloud", () => {
  assert.deepEqual(PLATFORM_NAMES, ["metal", ...CLOUDS.map(({ name }) => name)]);
});

Deno.test("CLOUDS has a test case for each platform", () => {
  assert.deepEqual(CLOUDS.filter(({ name }) => !EXPECTED[name]), []);
});

for (const [variant, [name, external, id = "", addresses = []]] of Object.entries(EXPECTED)) {
  const cloud = cloudOf(variant);

  Deno.test(`the platform ${variant} reads its facts and compressed user data`, async () => {
    const io = offerIo(OFFERS[variant]!(gzipSync(CONFIG)));
    const { network, externalNames = [], providerId = "" } = await cloud.facts(io);
    const found = network.interfaces?.flatMap((one) => one.addresses ?? []) ?? [];
    assert.deepEqual(
      [network.hostname, externalNames, providerId, found],
      [name, external, id, addresses],
    );
    assert.equal(await configOf(await cloud.userData(io)), CONFIG);
  });

  Deno.test(`the platform ${variant} tells missing user data from missing metadata`, async () => {
    const data = await cloud.userData(offerIo(OFFERS[variant]!(undefined)));
    await assert.rejects(configIn(data), /the machine has no user data/);
    await assert.rejects(cloud.facts(offerIo({})), { name: "Error" });
  });

  if (variant === "vmware/cd") continue;
  Deno.test(`the platform ${variant} refuses damaged metadata without quoting it`, async () => {
    const offer = OFFERS[variant]!(undefined);
    const damage = (files: object = {}) =>
      Object.fromEntries(Object.keys(files).map((key) => [key, '{"secret": [<html>']));
    const damaged: Offer = {
      ...offer,
      http: damage(offer.http),
      guestinfo: damage(offer.guestinfo),
      ...offer.volume && { volume: { ...offer.volume, files: damage(offer.volume.files) } },
    };
    await assert.rejects(
      cloud.facts(offerIo(damaged)),
      (error) => error instanceof SyntaxError && !error.message.includes("secret"),
    );
  });
}

Deno.test("configIn() removes base64 and gzip, also in layers", async () => {
  const packed = gzipSync(CONFIG);
  const lines = base64(packed).replace(/.{10}/g, "$&\r\n");
  for (const data of [CONFIG, base64(CONFIG), packed, lines, base64(base64(packed))]) {
    assert.equal(await configOf(bytesOf(data)), CONFIG);
  }
});

Deno.test("configIn() refuses data for cloud-init, and damaged or huge compressed data", async () => {
  await assert.rejects(configIn(bytesOf("#cloud-config\nusers: []")), /is a cloud-init file/);
  const huge = gzipSync(new Uint8Array(MAX_CONFIG_BYTES + 1));
  for (const data of [gzipSync(CONFIG).subarray(0, 20), huge]) {
    await assert.rejects(configIn(data), /Cannot decompress/);
  }
});

Deno.test("the platform nocloud takes the host name from the user data of Proxmox", async () => {
  const files = { "meta-data": "instance-id: 1", "user-data": "#cloud-config\nhostname: pve-1\n" };
  const { network } = await cloudOf("nocloud").facts(
    offerIo({ volume: { label: "cidata", files } }),
  );
  assert.equal(network.hostname, "pve-1");
});

Deno.test("the platform nocloud names its web server, but not the path, in facts and errors", async () => {
  const offer = OFFERS["nocloud/net"]!(undefined);
  const { servers } = await cloudOf("nocloud").facts(offerIo(offer));
  assert.deepEqual(servers, [{ address: "10.8.0.1", port: 8000 }]);
  await assert.rejects(cloudOf("nocloud").facts(offerIo({ ...offer, http: {} })), {
    message: "Cannot read meta-data from 10.8.0.1:8000: the server returned HTTP 404",
  });
});

Deno.test("the platform azure uses userData without a CD, and waits if it has neither", async () => {
  const { cd: _, ...offer } = OFFERS.azure!(undefined);
  await assert.rejects(cloudOf("azure").userData(offerIo(offer)), { name: "Error" });
  const instance = JSON.stringify({ compute: { userData: base64(CONFIG) } });
  const http = { "GET http://169.254.169.254/metadata/instance": instance };
  assert.equal(await configOf(await cloudOf("azure").userData(offerIo({ http }))), CONFIG);
});

Deno.test("the platform azure reports ready with the IDs of its goal state", async () => {
  const posted: string[] = [];
  await cloudOf("azure").reportReady!(offerIo(OFFERS.azure!(undefined), posted));
  const texts = [...posted.join().matchAll(/<(\w+)>([^<]+)</g)].map(([, ...pair]) =>
    pair.join(" ")
  );
  assert.deepEqual(
    texts,
    ["GoalStateIncarnation 3", "ContainerId c-1", "InstanceId i-1._node-7", "State Ready"],
  );
});

Deno.test("the platform vmware erases the configuration, and keeps the host name", async () => {
  const secret = base64(CONFIG);
  const ovfEnv = ovfEnvironment({ "guestinfo.userdata": secret, "hostname": "a&amp;b" });
  const guestinfo = { "talos.config": secret, ovfEnv };
  const io = offerIo({ guestinfo });
  await cloudOf("vmware").eraseUserData!(io);
  assert.ok(!JSON.stringify(guestinfo).includes(secret));
  assert.equal(await cloudOf("vmware").userData(io), undefined);
  assert.equal((await cloudOf("vmware").facts(io)).network.hostname, "a&b");
});

Deno.test("encodeRpcPacket() writes the fields of open-vm-tools, and decodeRpcPacket() waits for all", () => {
  const packet = encodeRpcPacket("1 a");
  assert.equal(
    Buffer.from(packet).toString("hex").replace(/.{8}/g, "$& "),
    "0000001f 00000001 00000001 00000001 00000000 00000002 00000002 00000003 312061",
  );
  assert.equal(decodeRpcPacket(packet), "1 a");
  assert.equal(decodeRpcPacket(packet.subarray(0, -1)), undefined);
  assert.throws(() => decodeRpcPacket(new Uint8Array(4)), /payload is missing/);
});

Deno.test("the platforms aws and gcp derive their region from the zone", async () => {
  for (const [name, region] of Object.entries({ aws: "us-east-1", gcp: "europe-west1" })) {
    const { instance } = await cloudOf(name).facts(offerIo(OFFERS[name]!(undefined)));
    assert.equal(instance?.region, region);
  }
});
