/**
 * Boots the disk image of each platform in a simulated cloud, until the API answers with the
 * configuration and the host name of the metadata. `TEST_PLATFORMS=nocloud,aws` selects platforms.
 */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { dirname, join } from "node:path";
import { gzipSync } from "node:zlib";
import { createClient } from "@connectrpc/connect";
import { lacksPath, lacksProgram } from "$ffi/testing.ts";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import {
  applyPatch,
  createAdminIdentity,
  createSecrets,
  generateConfigs,
} from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { tlsTransport } from "$lib/grpc/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { type Cloud, CLOUDS, type ImageFormat } from "$lib/platform/mod.ts";
import { bytesOf, MACHINE, NETPLAN, type Offer, OFFERS } from "$lib/platform/testing.ts";
import { VERSION } from "$lib/version/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { buildDiskImage } from "../../mkimage/assets/disk_formats.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { installerWithLayers } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { CloudNetwork, TAP } from "../support/cloud_network.ts";
import { awsMock, cloudLocalds } from "../support/cloud_tools.ts";
import { diskSkipReason, freshFirmware } from "../support/disk_image.ts";
import { REGISTRY, REPOSITORY, serveInstallers } from "../support/installers.ts";
import { BOOT_MS, DIST, EVENT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";
import { Vm } from "../support/vm.ts";

const now = new Date();
const secrets = await createSecrets({ now });
const admin = await createAdminIdentity({ ca: secrets.ca, now });
// A control plane signs its own certificate. It is stopped before Kubernetes starts.
const { controlplane: CONFIG } = generateConfigs({
  clusterName: "cloud",
  endpoint: "https://10.8.0.100:6443",
  secrets,
});
const USER_DATA = gzipSync(CONFIG);

/** What a platform does with an imported image: commands that turn `image` into `disk.raw`. */
const IMPORTS: Readonly<Record<ImageFormat, string>> = {
  "raw": "mv image disk.raw",
  "raw.xz": "xz -d < image > disk.raw",
  "raw.gz": "gunzip < image | cp --sparse=always /dev/stdin disk.raw",
  "tar.gz": "tar -xzf image",
  "vhd": "qemu-img convert -f vpc image disk.raw",
  "ova": "tar -xf image && qemu-img convert -f vmdk disk.vmdk disk.raw",
};

async function importImage({ name, format }: Cloud, work: string): Promise<void> {
  await buildDiskImage({
    image: DIST,
    output: join(work, "image"),
    format,
    sizeBytes: 640 * 2 ** 20,
    extraArguments: [`talos.platform=${name}`, ...EMULATED_ARGUMENTS],
    cache: CACHE,
    say() {},
  });
  await run("sh", ["-c", `${IMPORTS[format]} && truncate -s 3G disk.raw`], { cwd: work });
}

/** Writes files to a new directory, and returns it. */
async function directoryOf(work: string, files: Offer["cd"] = {}): Promise<string> {
  const directory = await Deno.makeTempDir({ dir: work });
  for (const [name, content = ""] of Object.entries(files)) {
    await Deno.mkdir(dirname(join(directory, name)), { recursive: true });
    await Deno.writeFile(join(directory, name), bytesOf(content));
  }
  return directory;
}

async function makeCd(work: string, files: Offer["cd"], options: string[]): Promise<string> {
  const cd = join(work, "metadata.iso");
  await run("genisoimage", ["-quiet", ...options, "-o", cd, await directoryOf(work, files)]);
  return cd;
}

/** A machine with the image of a platform, in its cloud. */
class Machine {
  vm!: Vm;

  constructor(
    readonly cloud: Cloud,
    readonly network: CloudNetwork,
    readonly work: string,
    readonly stack: AsyncDisposableStack,
  ) {}

  async start(cds: string[] = []): Promise<void> {
    const directory = await Deno.makeTempDir({ dir: this.work });
    this.vm = this.stack.use(Vm.start({
      directory,
      kernel: "",
      initrd: "",
      cmdline: "",
      memoryMib: 2048,
      cds,
      firmware: await freshFirmware(directory),
      disks: [join(this.work, "disk.raw")],
      adapters: [
        ...["-netdev", `tap,id=cloud,ifname=${TAP},script=no,downscript=no`],
        ...["-device", `virtio-net-pci,netdev=cloud,mac=${MACHINE.mac}`],
      ],
    }));
  }

  /** Waits until the API answers at an address, with a certificate for it and the right name. */
  async answersAt(host: string): Promise<void> {
    const credentials = { ca: secrets.ca.crt, cert: admin.crt, key: tlsKey(admin.key) };
    const transport = tlsTransport({ host, port: 50000, timeoutMs: 60_000, ...credentials });
    const client = createClient(MachineService, transport);
    await this.vm.until(/API certificate issued/, BOOT_MS);
    const check = async () => {
      const platform = (await client.version({})).messages[0]?.platform;
      const hostname = (await client.hostname({})).messages[0]?.hostname;
      assert.deepEqual(
        [platform?.name, platform?.mode, hostname],
        [this.cloud.name, "cloud", MACHINE.hostname],
      );
    };
    await until(check, EVENT_MS, this.vm);
    assert.doesNotMatch(await this.vm.console(), /config\.settingFailed|network\.changeRefused/);
  }
}

/** Serves the installer in the cloud, and returns user data that adds iscsi-tools from it. */
async function userDataWithExtension({ work, stack }: Machine): Promise<string> {
  const installer = await installerWithLayers(VERSION, join(work, "installer"));
  const { port } = stack.use(serveInstallers({ [VERSION]: installer }, 0, MACHINE.gateway));
  const mirrors = { [REGISTRY]: { endpoints: [`http://${MACHINE.gateway}:${port}`] } };
  return applyPatch(CONFIG, [
    { op: "add", path: "/machine/registries", value: { mirrors } },
    { op: "add", path: "/machine/install/image", value: `${REPOSITORY}:${VERSION}` },
    { op: "add", path: "/machine/install/extensions", value: [{ image: "iscsi-tools" }] },
    { op: "add", path: "/machine/install/extraKernelArgs", value: [...EMULATED_ARGUMENTS] },
    // The cloud has no time server.
    { op: "add", path: "/machine/time", value: { disabled: true } },
  ]);
}

/** Downloads or compiles what a case needs, because the cloud has no way out. */
const TOOLS: Readonly<Record<string, () => Promise<string>>> = {
  aws: awsMock,
  nocloud: cloudLocalds,
};

const CASES: Readonly<
  Record<string, [what: string, test: (machine: Machine, tool: string) => Promise<void>]>
> = {
  "aws": ["the mock of AWS, and loads the filter for pods", async (machine, mock) => {
    const settings = join(machine.work, "mock.json");
    const userdata = { values: { userdata: Buffer.from(USER_DATA).toString("base64") } };
    const metadata = { values: { hostname: `${MACHINE.hostname}.ec2.internal` } };
    await Deno.writeTextFile(settings, JSON.stringify({ userdata, metadata }));
    machine.network.start(mock, ["--imdsv2", "--port", "80", "--config-file", settings]);
    machine.network.serveDhcp();
    await machine.start();
    await machine.answersAt(MACHINE.publicAddress);
    await machine.vm.until(/pods cannot reach the metadata service/, EVENT_MS);
  }],
  "azure": ["a UDF CD and a server, and reports that it is ready", async (machine) => {
    const offer = OFFERS.azure!(USER_DATA);
    machine.network.serve(offer);
    machine.network.serveDhcp();
    // At this level, only UDF has the full name of the file.
    await machine.start([await makeCd(machine.work, offer.cd, ["-udf", "-iso-level", "1"])]);
    await machine.answersAt(MACHINE.publicAddress);
    await machine.vm.until(/reported to azure that the machine is ready/, EVENT_MS);
    assert.match(machine.network.posted.join(), /<State>Ready</);
  }],
  "digital-ocean": ["a server, without DHCP", async (machine) => {
    machine.network.serve(OFFERS["digital-ocean"]!(USER_DATA));
    await machine.start();
    await machine.answersAt(MACHINE.publicAddress);
  }],
  "gcp": ["a server", async (machine) => {
    machine.network.serve(OFFERS.gcp!(USER_DATA));
    machine.network.serveDhcp();
    await machine.start();
    await machine.answersAt(MACHINE.publicAddress);
  }],
  "hcloud": ["a server, after maintenance mode for damaged metadata", async (machine) => {
    const { network } = machine;
    network.serve({ http: { "GET http://169.254.169.254/hetzner/v1/metadata": "hostname: [" } });
    network.serveDhcp();
    await machine.start();
    await machine.vm.until(/problem +The platform metadata is missing or corrupt/, BOOT_MS);
    await using user = await Talosctl.make("context: ''\ncontexts: {}\n");
    const why = async () => {
      // This cloud also has no name server, and the newer of two minor problems comes first.
      const { stdout, stderr } = await user.run(["why", "--all", "-i", "--nodes", MACHINE.address]);
      assert.doesNotMatch(stdout, /service\.down|is down/);
      assert.match(stdout + stderr, /not\s+valid\s+YAML\s+or\s+JSON/);
    };
    await until(why, EVENT_MS, machine.vm, 2_000);
    network.offer = OFFERS.hcloud!(USER_DATA);
    await machine.answersAt(MACHINE.publicAddress);
  }],
  "nocloud": ["cloud-localds without DHCP, and adds an extension", async (machine, localds) => {
    const user = await userDataWithExtension(machine);
    const cwd = await directoryOf(machine.work, { user, network: NETPLAN });
    await run(localds, ["-H", MACHINE.hostname, "-N", "network", "seed.iso", "user"], { cwd });
    await machine.start([join(cwd, "seed.iso")]);
    await machine.vm.until(/slot B is healthy and now permanent/, UPGRADE_MS);
    await machine.vm.until(/ext-iscsid.*[Hh]ealth check passed/, EVENT_MS);
    await machine.answersAt(MACHINE.address);
  }],
  "openstack": ["a config drive, and boots again without any metadata", async (machine) => {
    const { files } = OFFERS["openstack/drive"]!(USER_DATA).volume!;
    await machine.start([await makeCd(machine.work, files, ["-J", "-r", "-V", "config-2"])]);
    await machine.answersAt(MACHINE.publicAddress);
    await machine.vm.until(/configuration saved in/, EVENT_MS);
    await machine.vm[Symbol.asyncDispose]();
    await machine.start();
    await machine.answersAt(MACHINE.publicAddress);
    await machine.vm.until(/the node is using metadata from a previous boot/, EVENT_MS);
  }],
  // QEMU has no guestinfo.
  "vmware": ["an OVF environment on a CD", async (machine) => {
    machine.network.serveDhcp();
    const { cd } = OFFERS["vmware/cd"]!(USER_DATA);
    await machine.start([await makeCd(machine.work, cd, ["-J", "-r", "-V", "OVF ENV"])]);
    await machine.answersAt(MACHINE.address);
  }],
};

const selected = Deno.env.get("TEST_PLATFORMS")?.split(",");
const unless = await diskSkipReason() ?? lacksPath("/dev/net/tun") ??
  lacksProgram("ip", "nft", "dnsmasq", "genisoimage", "qemu-img") ??
  (Deno.uid() === 0 ? undefined : "needs root");

for (const cloud of CLOUDS.filter(({ name }) => selected?.includes(name) ?? true)) {
  const [what, test] = CASES[cloud.name]!;
  bootTest(`the image for ${cloud.name} is configured by ${what}`, async () => {
    await using stack = new AsyncDisposableStack();
    const { path } = stack.use(await tempDir());
    const tool = await TOOLS[cloud.name]?.() ?? "";
    await importImage(cloud, path);
    await test(new Machine(cloud, stack.use(await CloudNetwork.enter()), path, stack), tool);
  }, { unless, size: "long" });
}
