import assert from "node:assert/strict";
import { parsePatch } from "$lib/config/mod.ts";
import { DEFAULT_NETWORK, planNetwork } from "../network.ts";
import { findGroup, parentGroup } from "./cgroup.ts";
import { chooseProvisioner, patchNeedsMachine } from "./choice.ts";
import { type HostFacts, hostFault, limitWarnings } from "./host_tools.ts";
import { namedServers, outwardRoute } from "./network_process.ts";

const FILES: Readonly<Record<string, string>> = {
  "/proc/self/mounts": "cgroup2 /sys/fs/cgroup cgroup2 rw,nosuid 0 0\n",
  "/proc/self/status": "Name:\tdeno\nCapEff:\t000001ffffffffff\n",
  "/proc/self/uid_map": "         0          0 4294967295\n",
  "/proc/sys/user/max_user_namespaces": "100\n",
  "/proc/sys/net/bridge/bridge-nf-call-iptables": "1\n",
};
const HOST: HostFacts = {
  system: "linux",
  release: "6.1.0-56-amd64",
  uid: 0,
  hasProgram: () => true,
  read: (path) => FILES[path],
};

Deno.test("hostFault() names what the host lacks, and how to get it", () => {
  const file = (end: string, text?: string) => ({
    read: (path: string) => path.endsWith(end) ? text : FILES[path],
  });
  const cases: [Partial<HostFacts>, RegExp][] = [
    [{ system: "darwin" }, /need a Linux/],
    [{ release: "5.4.0-1" }, /need Linux 5\.14 or later/],
    [{ uid: 1000 }, /require root privileges; .* sudo/],
    [{ hasProgram: (name) => name !== "ip" }, /^ip is missing; .*apt-get install iproute2/],
    [file("mounts", "cgroup2 /sys/fs/cgroup cgroup2 ro 0 0\n"), /cgroup v2 is not mounted/],
    [file("max_user_namespaces", "0\n"), /user namespaces are disabled/],
    [file("status", "CapEff:\t00000000a80425fb\n"), /inside an unprivileged container/],
    [file("uid_map", "0 100000 65536\n"), /inside an unprivileged container/],
    [file("iptables"), /modprobe br_netfilter/],
  ];
  for (const [facts, reason] of cases) {
    assert.match(hostFault({ kubernetes: true }, { ...HOST, ...facts }) ?? "", reason);
  }
  assert.equal(hostFault({ kubernetes: true }, { ...HOST, release: "5.14.0" }), undefined);
  assert.equal(hostFault({ kubernetes: false }, { ...HOST, ...file("iptables") }), undefined);
});

Deno.test("limitWarnings() names a limit of the host that is too low for the nodes", () => {
  const read = (path: string) => path.endsWith("/max_user_instances") ? "128\n" : undefined;
  assert.deepEqual(limitWarnings(4, { ...HOST, read }), []);
  assert.match(limitWarnings(5, { ...HOST, read }).join(), /of 128, .*max_user_instances=640"$/);
});

Deno.test("hostFault() refuses a directory on an overlay filesystem for Kubernetes", () => {
  const mounts = `overlay / overlay rw 0 0\n${
    FILES["/proc/self/mounts"]
  }/dev/a /data ext4 rw 0 0\n`;
  const host = { ...HOST, read: (path: string) => path.endsWith("mounts") ? mounts : FILES[path] };
  assert.match(hostFault({ kubernetes: true, directory: "/database" }, host) ?? "", /--state/);
  assert.equal(hostFault({ kubernetes: true, directory: "/data/a" }, host), undefined);
  assert.equal(hostFault({ kubernetes: false, directory: "/database" }, host), undefined);
});

Deno.test("patchNeedsMachine() finds settings of disks and of the kernel in each form of a patch", () => {
  for (
    const [patch, expected] of [
      ['[{"op": "add", "path": "/machine/disks/0", "value": {"device": "/dev/vdb"}}]', true],
      ['[{"op": "add", "path": "/machine", "value": {"kernel": {"modules": []}}}]', true],
      ["machine: {install: {extraKernelArgs: [quiet]}}", true],
      ["apiVersion: v1alpha1\nkind: UserVolumeConfig\nname: data", true],
      ['[{"op": "remove", "path": "/machine/install"}]', false],
      ["machine: {nodeLabels: {disks: fast}}", false],
    ] as const
  ) assert.equal(patchNeedsMachine(parsePatch(patch)), expected, patch);
});

Deno.test("chooseProvisioner() takes containers instead of emulated machines, if it can", async () => {
  const facts = {
    needsMachines: false,
    isEmulated: () => Promise.resolve(true),
    hostFault: undefined,
  };
  const chosen = await chooseProvisioner(facts);
  assert.equal(chosen.provisioner, "container");
  assert.match(
    chosen.note ?? "",
    /Using containers .*\. For emulated VMs, use --provisioner qemu/,
  );
  for (const other of [{ needsMachines: true }, { isEmulated: async () => false }]) {
    assert.deepEqual(await chooseProvisioner({ ...facts, ...other }), { provisioner: "qemu" });
  }
  const slow = await chooseProvisioner({ ...facts, hostFault: "containers need root" });
  assert.equal(slow.provisioner, "qemu");
  assert.match(slow.note ?? "", /Using slow, emulated VMs .*: containers need root/);
});

Deno.test("parentGroup() returns the nearest group that passes on controllers, or the own", () => {
  const own = "/user.slice/user-0.slice/session-1.scope";
  const enabled: Record<string, string> = {
    "/": "cpuset cpu io memory pids\n",
    "/user.slice": "cpu memory pids\n",
    "/user.slice/user-0.slice": "memory pids\n",
  };
  assert.equal(parentGroup(own, (group) => enabled[group] ?? "\n"), "/user.slice");
  assert.equal(parentGroup(own, () => "hugetlb\n"), own);
});

Deno.test("findGroup() ignores a record that names a group of others", async () => {
  const directory = await Deno.makeTempDir();
  const ours = `${directory}/talos-0123456789abcdef`;
  await Deno.mkdir(ours);
  for (const [record, found] of [[ours, ours], [directory, undefined], ["", undefined]]) {
    await Deno.writeTextFile(`${directory}/cgroup`, record!);
    assert.equal(await findGroup(directory), found);
  }
  await Deno.remove(directory, { recursive: true });
});

Deno.test("outwardRoute() opens only the ports of the host that a URL names", () => {
  const named = namedServers([
    "- https://10.0.2.2:5000/v2\nhttp_proxy: http://me:123@proxy.example:3128",
    "- https://example.org/a:1",
  ]);
  assert.deepEqual(named, ["10.0.2.2:5000", "proxy.example:3128"]);
  const settings = { network: planNetwork(DEFAULT_NETWORK), named, nameserver: "127.0.0.53" };
  const route = (hostname: string, port: number) =>
    outwardRoute(settings, { hostname, port }, [])?.hostname;
  assert.equal(route("10.0.2.2", 5000), "127.0.0.1");
  assert.equal(route("10.0.2.2", 443), undefined);
  assert.equal(route("10.0.2.2", 3128), undefined);
  assert.equal(route("10.0.2.3", 53), "127.0.0.53");
  assert.equal(route("10.0.2.3", 443), undefined);
  assert.equal(route("192.0.2.1", 443), "192.0.2.1");
  for (const own of ["127.0.0.1", "0.0.0.0"]) assert.equal(route(own, 443), undefined);
});

Deno.test("outwardRoute() refuses metadata services, and the host's own addresses", () => {
  const named = ["192.168.1.5:5000", "proxy.example:3128", "192.0.2.1:8080"];
  const nameserver = "169.254.169.254";
  const settings = { network: planNetwork(DEFAULT_NETWORK), named, nameserver };
  const route = (hostname: string, port: number) =>
    outwardRoute(settings, { hostname, port }, ["192.168.1.5"])?.hostname;
  for (const server of [nameserver, "169.254.170.2", "168.63.129.16", "100.100.100.200"]) {
    assert.equal(route(server, 80), undefined);
  }
  for (const port of [80, 443, 8080]) assert.equal(route("192.168.1.5", port), undefined);
  for (const port of [5000, 3128]) assert.equal(route("192.168.1.5", port), "192.168.1.5");
  assert.equal(route("10.0.2.3", 53), nameserver);
});
