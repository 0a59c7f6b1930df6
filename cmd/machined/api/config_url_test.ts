import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { type AccessRole, CLIENT_ROLES, originHeaders } from "$lib/access/mod.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { serveUnix, unixTransport } from "$lib/grpc/mod.ts";
import { MachineService, SequenceEventSchema } from "$proto/machine/machine_pb.ts";
import { testConfig } from "../testing.ts";
import { configUrls, hidingRoutes, urlHider } from "./config_url.ts";

const URLS = ["http://u:secret@Boot:80/secret?uuid=", "https://meta/secret", "http://extra/secret"];
const TEXT = [
  `Command line: pti=on talos.config=${URLS[0]} panic=10`,
  "Kernel command line: talos.config=http://u:secret",
  'Cannot fetch the configuration from "http://boot/secret?uuid=1234": no route',
  `installer --config ${URLS[2]} --wipe`,
  `pulling https://registry/v2/ünïcode, ${URLS[1]}`,
].join("\n");

const { config: CONFIG } = await testConfig();

function withArguments(text: string): MachineConfig {
  const install = { ...CONFIG.machine.install!, extraKernelArgs: [text] };
  return { ...CONFIG, machine: { ...CONFIG.machine, install } };
}

/** Returns TEXT as a client with `role` gets it by each kind of response. */
async function outputsFor(role: AccessRole): Promise<string[]> {
  await using directory = await tempDir();
  const urls = configUrls({
    cmdline: KernelCmdline.parse(`talos.config=${URLS[0]}`),
    releases: { slots: { configUrl: () => Promise.resolve(URLS[1]) } },
  }, () => withArguments(`quiet talos.config=${URLS[2]}`));
  const bytes = Buffer.from(TEXT);
  const event = create(SequenceEventSchema, { error: { message: `${TEXT}"` } });
  const routes = hidingRoutes((router) =>
    router.service(MachineService, {
      processes: () => ({ messages: [{ processes: [{ args: TEXT }] }] }),
      reboot: () => Promise.reject(new ConnectError(TEXT, Code.Aborted)),
      async *dmesg() {
        yield { bytes };
      },
      async *logs() {
        for (let at = 0; at < bytes.length; at += 7) yield { bytes: bytes.subarray(at, at + 7) };
      },
      async *events() {
        yield { data: { value: toBinary(SequenceEventSchema, event) } };
      },
    }), urls);
  const server = await serveUnix(`${directory.path}/socket`, routes);
  const transport = unixTransport(`${directory.path}/socket`);
  const client = createClient(MachineService, transport);
  const options = { headers: originHeaders({ roles: [role], address: "::1", fingerprint: "" }) };
  const textOf = async (chunks: AsyncIterable<{ bytes: Uint8Array }>) =>
    Buffer.concat(await Array.fromAsync(chunks, ({ bytes }) => bytes)).toString();
  try {
    const [received] = await Array.fromAsync(client.events({}, options));
    return [
      (await client.processes({}, options)).messages[0]!.processes[0]!.args,
      await client.reboot({}, options).then(() => "", ({ rawMessage }) => rawMessage),
      await textOf(client.dmesg({}, options)),
      await textOf(client.logs({}, options)),
      fromBinary(SequenceEventSchema, received!.data!.value).error!.message.slice(0, -1),
    ];
  } finally {
    transport.close();
    await server.close();
  }
}

Deno.test("hidingRoutes() hides the URL of the configuration from all roles but os:admin", async () => {
  const hidden = [
    "Command line: pti=on talos.config=* panic=10",
    "Kernel command line: talos.config=*",
    'Cannot fetch the configuration from "*": no route',
    "installer --config * --wipe",
    "pulling https://registry/v2/ünïcode, *",
  ].join("\n");
  for (const role of CLIENT_ROLES) {
    for (const output of await outputsFor(role)) {
      assert.equal(output.replaceAll(/\*+/g, "*"), role === "os:admin" ? TEXT : hidden, role);
    }
  }
});

Deno.test("configUrls() finds the URL of nocloud in each place that can name it", async () => {
  for (
    const argument of [
      "ds=nocloud;s=http://h/secret",
      "ds=nocloud-net;h=a;seedfrom=http://h/secret/;i=b",
    ]
  ) {
    for (const place of ["cmdline", "config", "serial"]) {
      const textIn = (one: string) => one === place ? argument : "";
      const urls = await configUrls(
        { cmdline: KernelCmdline.parse(textIn("cmdline")), releases: { slots: undefined } },
        () => withArguments(textIn("config")),
        () => Promise.resolve(textIn("serial")),
      )();
      const lines = [
        argument,
        "ds=nocloud;s=http://secre",
        'Cannot fetch "http://h/secret/user-data"',
      ];
      for (const line of lines) assert.doesNotMatch(urlHider(urls)(line), /secre/, place);
    }
  }
});

Deno.test("configUrls() lists the URL of a manifest only if its path looks like a token", async () => {
  const extraManifests = [
    "https://r.test/v3/import/k7xq2m9zt4w8b5n6_c.yaml",
    "https://g.test/a/b.yaml",
  ];
  const machine = { cmdline: KernelCmdline.parse(""), releases: { slots: undefined } };
  const urls = configUrls(
    machine,
    () => ({ ...CONFIG, cluster: { ...CONFIG.cluster, extraManifests } }),
  );
  assert.deepEqual(await urls(), [extraManifests[0]]);
});
