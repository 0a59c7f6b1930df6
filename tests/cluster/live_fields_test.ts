/** Tests that each field that needs no reboot takes effect and can be reverted. */
// @size long
import { join } from "node:path";
import tls from "node:tls";
import { createClient } from "@connectrpc/connect";
import {
  createAdminIdentity,
  createSecrets,
  type MachineConfig,
  parseConfig,
  type SecretsBundle,
} from "$lib/config/mod.ts";
import { tlsTransport } from "$lib/grpc/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { APID_PORT, TRUSTD_PORT } from "$lib/role/paths.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { askTrustd } from "../../cmd/machined/identity/ask_trustd.ts";
import { ContainerCluster, containerTest } from "./containers.ts";
import { ACCEPTED, urlOf } from "./credentials.ts";
import { changeAndUndo, withValues } from "./live_changes.ts";
import { ALIAS, type Kind, liveFields, MANIFEST, type Probe } from "./live_fields.ts";

const NODE = "10.0.2.15";
const now = new Date();
const [next, other] = await Promise.all([createSecrets({ now }), createSecrets({ now })]);

/** Returns a probe that trusts the machine CA of `base`, and the one that replaces it. */
async function probeOf(cluster: ContainerCluster, base: MachineConfig): Promise<Probe> {
  const { address: host } = cluster.node(NODE);
  const ca = base.machine.ca!.crt + next.ca.crt;
  const admin = await createAdminIdentity({ ca: base.machine.ca!, now });
  const context = contextOf({ ca, ...admin }, { endpoints: [host] });
  await cluster.user.file("both", addContext(Talosconfig.empty(), "both", context).toString());
  const portOf = (port: number) => Number(new URL(urlOf(cluster, NODE, port)).port);
  const readAs = async ({ crt, key }: SecretsBundle["ca"], path: string) => {
    const transport = tlsTransport({
      host,
      port: APID_PORT,
      ca,
      cert: crt,
      key: tlsKey(key),
      timeoutMs: 10_000,
    });
    try {
      const parts = await Array.fromAsync(createClient(MachineService, transport).read({ path }));
      return parts.map(({ bytes }) => new TextDecoder().decode(bytes)).join("");
    } finally {
      transport.close();
    }
  };
  return {
    talosctl: (...args) =>
      cluster.talosctl(NODE, "--talosconfig", join(cluster.user.home, "both"), ...args),
    read: (path) => readAs(admin, path),
    kubectl: (...args) => cluster.kubectl.print(args),
    console: () => cluster.console(NODE),
    certificate: (port) =>
      new Promise((resolve, reject) => {
        const client = { cert: admin.crt, key: tlsKey(admin.key), ALPNProtocols: ["h2"] };
        const socket = tls.connect({ host, port, ...client, rejectUnauthorized: false }, () => {
          resolve(socket.getPeerCertificate().subjectaltname ?? "");
          socket.destroy();
        }).on("error", reject);
      }),
    login: async (ca) =>
      await readAs(await createAdminIdentity({ ca, now }), "/etc/hosts")
        .then(() => ACCEPTED, () => "refused"),
    fetch: async (port, path) =>
      await (await fetch(`http://127.0.0.1:${portOf(port)}${path}`)).text(),
    askTrustd(token) {
      const endpoints = [{ host: "127.0.0.1", port: portOf(TRUSTD_PORT) }];
      const request = {
        endpoints,
        ca,
        clusterCa: "",
        token,
        names: ["worker"],
        now: () => new Date(),
      };
      return askTrustd(request, AbortSignal.timeout(10_000)).then(() => ACCEPTED, () => "refused");
    },
  };
}

async function testRows(on: Kind, limitMs: number): Promise<void> {
  await using web = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    ({ headers, url }) => new Response(MANIFEST(headers.get("X-Name") ?? url.split("/").at(-1)!)),
  );
  const server = `http://10.0.2.2:${web.addr.port}`;
  // The mirror stays, because a trial does not let a node lose a registry whose images it has.
  const mirrors = "/machine/registries/mirrors";
  const alias = {
    op: "copy",
    from: `${mirrors}/registry.k8s.io`,
    path: `${mirrors}/${ALIAS}`,
  } as const;
  await using cluster = await ContainerCluster.create({
    name: `live-${on}`,
    kubernetes: on === "kubernetes",
    // Nodes reach only those ports of the host that their first configuration names.
    patch: [
      { op: "add", path: "/machine/env", value: { SERVER: server } },
      ...on === "kubernetes" ? [alias] : [],
    ],
  });
  const first = parseConfig(await Deno.readTextFile(cluster.configFile(NODE))).config!;
  // parseConfig() drops this name, so its row with `false` would seem to restart nothing.
  const renamed = { "cluster.allowSchedulingOnControlPlanes": true };
  const base = on === "container" ? withValues(first, renamed) : first;
  const node = await probeOf(cluster, base);
  await changeAndUndo(node, {
    base,
    rows: liveFields(base, { next, other, server }).filter((row) => row.on === on),
    apply: async (text) =>
      await node.talosctl(
        "apply-config",
        "--allow-replaced-secrets",
        "-f",
        await cluster.user.file("next", text),
      ),
    limitMs,
  });
}

containerTest(
  "a node applies and undoes its settings, secrets and cluster settings without a reboot",
  () => testRows("container", 60_000),
  { kubernetes: false, size: "long" },
);

containerTest(
  "the kubelet and the Kubernetes components pick up new settings without a reboot",
  () => testRows("kubernetes", 180_000),
  { size: "long" },
);
