/** New machines move to static addresses when `sync --new` gives them their configurations. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parse, stringify } from "yaml";
import { Operator } from "./_sync.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

const STATIC: Record<string, string> = {
  "test-master-1": "10.0.2.35",
  "test-worker-1": "10.0.2.36",
};

const PATCH = `machine:
  network:
    interfaces:
      - interface: eth0
        cidr: "{{ .Node.IP }}/24"
        routes: [{ network: 0.0.0.0/0, gateway: 10.0.2.2 }]
`;

containerTest("sync --new follows a control plane and a worker to static addresses", async () => {
  // With a virtual IP, the cluster endpoint doesn't depend on the control plane's address.
  await using cluster = await ContainerCluster.create({ blank: true, workers: 1, vip: true });
  const operator = new Operator(cluster);
  const file = parse(await Deno.readTextFile(join(cluster.folder, "topf.yaml")));
  for (const node of file.nodes) node.ip = STATIC[node.host];
  // The forwarded ports lead to the old addresses, so talosctl runs in the cluster's network.
  delete file.data.localCluster;
  operator.write("topf.yaml", stringify(file));
  // A control plane with a virtual IP already gets its address from a template like this one.
  operator.write("worker/static.yaml.tpl", PATCH);
  const talosctl = async (...args: string[]) => {
    const [command, env] = cluster.user.commandLine([...args, "--folder", cluster.folder]);
    const run = await cluster.inNetwork(command, { ...env, HTTPS_PROXY: "", https_proxy: "" });
    assert.equal(run.code, 0, run.stdout + run.stderr);
    return run.stdout;
  };

  const machines = cluster.nodes.map(({ name, ip }) => `${name}@${ip}`).join();
  const sync = ["sync", "--yes", "--timeout", "6m", "--new", machines];
  const plan = await talosctl(...sync);
  for (const { name, ip } of cluster.nodes) {
    assert.match(plan, RegExp(`${name}: configure .* at ${ip} .*move it to ${STATIC[name]}\n`));
    const addresses = await talosctl("-n", STATIC[name]!, "get", "addresses");
    assert.ok(addresses.includes(`eth0/${STATIC[name]}/24`), addresses);
    assert.ok(!addresses.includes(`eth0/${ip}/24`), addresses);
  }
  assert.doesNotMatch(await talosctl(...sync), /^1\. /m);
});
