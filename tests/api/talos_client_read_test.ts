/** The `talosctl` of Talos 1.12 reads resources, waits for events and captures packets. */
import assert from "node:assert/strict";
import { createSocket } from "node:dgram";
import { join } from "node:path";
import { output } from "$ffi/testing.ts";
import { testUnless } from "$ffi/testing/skip.ts";
import { put, until as untilSpec } from "$lib/cosi/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import {
  ClusterInfo,
  HostnameStatus,
  MachineStatus,
  MachineType,
  NodeAddress,
  ResolverStatus,
  Service,
  StaticPodStatus,
} from "$lib/resources/mod.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import { lacksNodes, startNodes } from "./talos_client.ts";

const missing = await lacksNodes();
const { text: CONFIG } = await testConfig();
const NODE = "--nodes 127.0.0.2";

function clientTest(
  title: string,
  body: (nodes: Awaited<ReturnType<typeof startNodes>>) => Promise<void>,
): void {
  testUnless(missing, `talosctl 1.12: ${title}`, async () => {
    await using nodes = await startNodes(CONFIG);
    await body(nodes);
  });
}

clientTest("commands that read show the values of the node", async (nodes) => {
  const { state } = nodes.other.resources;
  await put(state, Service, "etcd", { running: true, healthy: false });
  await put(state, MachineType, "machine-type", "join");
  await put(state, StaticPodStatus, "kube-system/kube-scheduler-a", { phase: "Running" });
  const file = join(nodes.path, "owned");
  await Deno.writeTextFile(file, "");
  await Deno.chown(file, 12, 34);
  for (
    const [command, expected] of [
      ["get svc", /^NODE .*\n127.0.0.2 +runtime +Service +etcd +1 +true +false\n$/],
      ["get svc etcd -o json", /"healthy": false/],
      ["get svc other", /NotFound/],
      ["get disks", /vda +1 +6.4 GB +false +false +disk-1/],
      ["get machinetype", /worker/],
      ["get machinestatus", /running +true/],
      [
        "get staticpodstatus",
        /k8s +StaticPodStatus +kube-system\/kube-scheduler-a/,
      ],
      ["get mc v1alpha1 -o yaml", /clusterName: test/],
      ["get mc persistent -o yaml", /clusterName: test/],
      ["get routes", /local\/inet4\/\/127.0.0.1\/32\/0 +1 +127.0.0.1\/32 +lo/],
      ["get kubespanpeerstatuses", /^NODE .*VERSION\n$/],
      ["get extensions", /^NODE .*VERSION\n$/],
      ["version", /Tag: +v1\.12\.99\+v1\.0\.0\n.*Enabled: +RBAC/s],
      [`list --long ${file}`, / 12 +34 /],
      ["netstat --all --programs", /Local Address/],
    ] as const
  ) assert.match((await nodes.talosctl(`${command} ${NODE}`)).output, expected, command);
});

clientTest("patch and edit change the configuration", async (nodes) => {
  const patch = '{"cluster":{"clusterName":"other"}}';
  const { ok, output } = await nodes.talosctl(`patch mc --mode staged --patch ${patch} ${NODE}`);
  assert.ok(ok, output);
  assert.match((await nodes.other.state()).saved, /clusterName: other/);
  await using next = await startNodes(CONFIG);
  const editor = { EDITOR: "/bin/sed -i s/clusterName:.test/&-edited/" };
  const edited = await next.talosctl(`edit mc ${NODE}`, undefined, editor);
  assert.match((await next.other.state()).saved, /clusterName: test-edited/, edited.output);
});

clientTest("maintenance mode shows disks and the version, and no secrets", async (nodes) => {
  const run = async (command: string) =>
    (await nodes.talosctl(`${command} --insecure --nodes ${nodes.blankAddress}`)).output;
  assert.match(await run("get disks"), /vda +1 +6.4 GB/);
  assert.match(await run("version"), /v1\.12\.99/);
  assert.match(await run("get version"), /v1\.12\.99\+v1\.0\.0/);
  for (const type of ["mc", "mc v1alpha1", "mc --watch", "rootsecrets", "pendingconfigs"]) {
    assert.match(await run(`get ${type}`), /PermissionDenied.*requires os:admin/, type);
  }
});

clientTest("get --watch prints the existing resources, and then changes", async (nodes) => {
  const { state } = nodes.other.resources;
  await put(state, Service, "etcd", { running: true, healthy: false });
  const expected = /\+ .*etcd +1 +true +false.*etcd +2 +true +true/s;
  const text = await nodes.until(`get svc --watch ${NODE}`, expected, (text) => {
    if (text.includes("etcd")) void put(state, Service, "etcd", { running: true, healthy: true });
  });
  assert.match(text, expected);
});

clientTest("dashboard shows the summary of the node", async (nodes) => {
  const { state } = nodes.other.resources;
  await put(state, ClusterInfo, "current", { clusterName: "orchard" });
  await put(state, MachineType, "machine-type", "controlplane");
  await put(state, HostnameStatus, "hostname", { hostname: "apple", domainname: "" });
  await put(state, NodeAddress, "current", { addresses: ["10.5.0.2/24"] });
  await put(state, ResolverStatus, "resolvers", { dnsServers: ["fd00::53"], searchDomains: [] });
  await output("ip", "address add 10.5.0.2/24 dev lo".split(" "));
  await output("ip", "route add default via 10.5.0.1 dev lo".split(" "));
  const values = [
    "orchard",
    "controlplane",
    "apple",
    "10.5.0.2/24",
    "fd00::53",
    "10.5.0.1",
    "Running",
  ];
  const all = new RegExp(`^${values.map((value) => `(?=.*${value})`).join("")}`, "s");
  const text = await nodes.until(`dashboard ${NODE}`, all);
  assert.deepEqual(values.filter((value) => !text.includes(value)), []);
});

for (const command of ["reboot", "upgrade --image registry.invalid/installer:v2.0.0"]) {
  clientTest(`${command} ends when the node runs again`, async (nodes) => {
    const { done, resources: { state }, restarts, boots } = nodes.other;
    let hasEnded = false;
    const running = nodes.talosctl(`${command} ${NODE}`).finally(() => hasEnded = true);
    await until("requested", () => done.length > 0 || hasEnded, 30_000);
    await restarts();
    const signal = AbortSignal.timeout(30_000);
    await untilSpec(state, MachineStatus, "machine", signal, (spec) => spec?.stage === "booting");
    assert.equal(hasEnded, false);
    boots();
    const { ok, output } = await running;
    assert.ok(ok, output);
  });
}

clientTest("pcap shows the packets that its filter selects", async (nodes) => {
  // Accepts UDP over IPv4, as "tcpdump -dd" prints it.
  const filter = ["0x30, 0, 0, 0x17", "0x15, 0, 1, 0x11", "0x6, 0, 0, 0x40000", "0x6, 0, 0, 0x0"]
    .map((words) => `{ ${words} },`).join("\n");
  const socket = createSocket("udp4");
  const timer = setInterval(() => socket.send("hello", 4242, "127.0.0.9"), 100);
  try {
    const command = `pcap --interface lo --bpf-filter '${filter}' ${NODE}`;
    const text = await nodes.until(command, /DstPort=4242/);
    assert.match(text, /DstIP=127.0.0.9.*DstPort=4242/s);
    assert.doesNotMatch(text, /TCP/);
  } finally {
    clearInterval(timer);
    socket.close();
  }
  assert.match(
    (await nodes.talosctl(`pcap --interface eth9 ${NODE}`)).output,
    /interface "eth9" does not exist/,
  );
});
