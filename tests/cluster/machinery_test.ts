/** Tests the Talos 1.13 client library with every resource and the API calls of three tools. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { parse } from "yaml";
import { output } from "$ffi/testing.ts";
import { put } from "$lib/cosi/mod.ts";
import { ExtensionStatus } from "$lib/resources/mod.ts";
import { TALOS1_TYPES } from "../../cmd/machined/api/talos1/resources.ts";
import { addHardware } from "../../cmd/machined/api/talos1/testing.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";
import { findGo, run } from "../../mkimage/tools.ts";
import { startNodes } from "../api/talos_client.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const ENDPOINT = "10.0.2.15";
const WORKER = "10.0.2.16";
const PODS = ["10.208.0.0/16"];
const SERVICES = ["10.112.0.0/16"];
const PROGRAM = join(CACHE, "machinery");

// deno-lint-ignore no-explicit-any
type Data = Record<string, any>;

const printed = ([program, ...args]: string[]) => output(program!, args);

async function build(): Promise<void> {
  const go = await findGo(CACHE);
  assert.ok(go, "Go is missing; run: deno task setup");
  const flags = ["-trimpath", "-buildvcs=false", "-gcflags=all=-dwarf=false"];
  const options = { cwd: join(ROOT, "tests/cluster/machinery"), env: { CGO_ENABLED: "0" } };
  await run(go.path, ["build", ...flags, "-o", PROGRAM], options);
}

/** Returns the paths of the values in our YAML that the library has not found in our protobuf. */
function differences(sent: unknown, decoded: Data | undefined, path: string): string[] {
  if (sent && typeof sent === "object") {
    return Object.entries(sent).flatMap(([key, one]) =>
      differences(one, decoded?.[key], `${path}.${key}`)
    );
  }
  // The library's YAML omits this address and some zeros, and has a list for a flag.
  if (path.endsWith(".broadcast")) return [];
  const value = decoded?.values?.[0] ?? decoded;
  return sent === value || (!sent && value === undefined) ? [] : [path];
}

/** Checks the output of `machinery resources`. Returns the decoded specs by plural and ID. */
function decodedSpecs(text: string, refused: readonly string[] = []): Data {
  const specs: Data = {};
  const faults: string[] = [];
  for (const [type, found] of Object.entries<Data>(parse(text))) {
    const { code, namespace, namespaceInTalos, sent, decoded } = found;
    const name = type.split(".")[0]!;
    if (name === "MachineConfigs") { for (const id in decoded) decoded[id] = parse(decoded[id]); }
    if (code !== (refused.includes(name) ? "FailedPrecondition" : "OK")) {
      faults.push(`${name} ${code}`);
    }
    // Talos has no protobuf for it.
    if (name === "DNSUpstreams") continue;
    const isShared = namespaceInTalos !== "" || TALOS1_TYPES.some((one) => one.type === type);
    if (isShared && namespace !== namespaceInTalos) faults.push(`${name} in ${namespace}`);
    faults.push(...differences(sent, decoded, name));
    specs[name] = decoded;
  }
  assert.deepEqual(faults, []);
  return specs;
}

/** Compares links, addresses and routes with those that iproute2 shows. */
async function compareNetwork(specs: Data, ip: (args: string[]) => Promise<string>): Promise<void> {
  const show = async (what: string): Promise<Data[]> =>
    JSON.parse(await ip(["-json", "-details", ...what.split(" ")]));
  const compare = (type: string, keys: string, truth: unknown[][]) =>
    assert.deepEqual(
      Object.values<Data>(specs[type]).map((spec) => keys.split(" ").map((key) => spec[key]).join())
        .sort(),
      truth.map((row) => row.join()).sort(),
    );
  const links = await show("address");
  const index = (name: string) => links.find(({ ifname }) => ifname === name)?.ifindex;
  for (const [name, spec] of Object.entries<Data>(specs.LinkStatuses)) {
    assert.equal(spec.index, index(name));
  }
  compare(
    "LinkStatuses",
    "index mtu masterIndex kind slaveKind queueDisc",
    links.map((
      { ifindex, mtu, master, linkinfo: info, qdisc },
    ) => [ifindex, mtu, index(master), info?.info_kind, info?.info_slave_kind, qdisc]),
  );
  for (const { ifname, address, operstate } of links.filter((one) => one.link_type === "ether")) {
    const { type, hardwareAddr, operationalState } = specs.LinkStatuses[ifname];
    assert.deepEqual([type, hardwareAddr, operationalState.toUpperCase()], [
      "ether",
      address,
      operstate,
    ]);
  }
  compare(
    "AddressStatuses",
    "linkName linkIndex address scope",
    links.flatMap(({ ifname, ifindex, addr_info: all }) =>
      all.map((one: Data) => [ifname, ifindex, `${one.local}/${one.prefixlen}`, one.scope])
    ),
  );
  const prefix = (dst: string) =>
    dst === "default" ? "" : dst.includes("/") ? dst : `${dst}/${dst.includes(":") ? 128 : 32}`;
  compare(
    "RouteStatuses",
    "dst gateway src outLinkName priority table scope type protocol",
    (await show("route show table all")).map((one) => [
      ...[prefix(one.dst), one.gateway, one.prefsrc, one.dev, one.metric ?? 0],
      ...[one.table, one.scope, one.type, one.protocol],
    ]),
  );
}

containerTest("the Talos library decodes the hardware that containers lack", async () => {
  await build();
  await using nodes = await startNodes((await testConfig()).text);
  const { resources } = nodes.other;
  await addHardware(resources);
  const metadata = { name: "nfs", version: "1", description: "NFS" };
  await put(resources.state, ExtensionStatus, "0", { metadata });
  for (
    const command of [
      "link add br0 type bridge stp_state 1",
      "link add a0 master br0 type veth peer name b0",
      "address add 192.0.2.1/24 dev lo metric 7",
      "route add default via 192.0.2.2 table 100 mtu 1300",
    ]
  ) await output("ip", command.split(" "));
  const config = `TALOSCONFIG=${join(nodes.path, "talosconfig")}`;
  const specs = decodedSpecs(await output("env", [config, PROGRAM, "resources", "127.0.0.2"]));
  await compareNetwork(specs, (args) => output("ip", args));
  assert.equal(specs.LinkStatuses.br0.bridgeMaster.stp.enabled, true);
  assert.equal(specs.AddressStatuses["lo/192.0.2.1/24"].priority, 7);
  assert.equal(specs.Processors["CPU-0"].coreCount, 4);
}, { size: "long", kubernetes: false });

containerTest(
  "the Talos library reads correct values from a control plane and a worker",
  async () => {
    await build();
    const patch = Object.entries({
      "/cluster/network/podSubnets": PODS,
      "/cluster/network/serviceSubnets": SERVICES,
      "/machine/kubelet/extraArgs": { "max-pods": "99" },
    }).map(([path, value]) => ({ op: "add", path, value } as const));
    await using cluster = await ContainerCluster.create({ name: "library", workers: 1, patch });
    const { home } = cluster.user;
    const read = async (what: string, node: string, config: string) => {
      const env = { HOME: home, TALOSCONFIG: join(home, config) };
      const { code, stdout, stderr } = await cluster.inNetwork(
        [PROGRAM, what, node, ENDPOINT],
        env,
      );
      assert.equal(code, 0, stderr);
      return stdout;
    };
    await cluster.talosctl(ENDPOINT, "config", "new", join(home, "reader"), "--roles", "os:reader");
    for (const node of [ENDPOINT, WORKER]) {
      const { name, uuid } = cluster.node(node);
      const { pid } = await cluster.containers.runc("state", name)
        .then(printed).then(JSON.parse);
      const { status: { nodeInfo } } = JSON.parse(
        await cluster.kubectl.print(["get", "node", name, "-o", "json"]),
      );
      // A pod that starts changes the network between two reads.
      await eventually(async () => {
        const specs = decodedSpecs(await read("resources", node, "talosconfig"), [
          "Processors",
          "MemoryModules",
        ]);
        await compareNetwork(
          specs,
          (args) =>
            cluster.containers.inside("nsenter", `--net=/proc/${pid}/ns/net`, "ip", ...args).then(
              printed,
            ),
        );
        assert.deepEqual(specs.NodeAddresses["routed-no-k8s"].addresses, [`${node}/24`]);
        assert.ok(specs.KubeletSpecs.kubelet.image.endsWith(nodeInfo.kubeletVersion));
        assert.ok(specs.KubeletSpecs.kubelet.args.includes("--max-pods=99"));
        if (node === WORKER) {
          assert.deepEqual(specs.EtcdMembers, {});
        } else {assert.match(
            await cluster.talosctl(node, "etcd", "status"),
            RegExp(specs.EtcdMembers.local.memberID),
          );}

        const tools = parse(await read("tools", node, "reader"));
        const version = `v1.12.99+${/\((.*)\)/.exec(nodeInfo.osImage)![1]}`;
        assert.deepEqual({
          ...tools,
          pods: tools.pods.map(({ phase }: Data) => phase),
          manager: [tools.manager.podCIDRs, tools.manager.serviceCIDRs],
        }, {
          cni: "flannel",
          pods: ["Running", "Running", "Running"],
          diagnostics: [],
          status: { stage: "running", status: { ready: true, unmetConditions: [] } },
          extensions: Object.values(specs.ExtensionStatuses),
          version,
          tag: version,
          manager: [PODS, SERVICES],
          addresses: Object.keys(specs.AddressStatuses).sort().map((id) =>
            specs.AddressStatuses[id]
          ),
          platform: { platform: "container" },
          system: { uuid },
          unknown: "PermissionDenied",
          readOnly: true,
        });
      }, 30_000);
    }
    assert.match(await cluster.talosctl(ENDPOINT, "get", "apiserverconfig"), /kube-apiserver/);
    assert.match(await cluster.talosctl(ENDPOINT, "netstat", "-l", "-p"), /:50000 .*apid/);
  },
  { size: "long" },
);
