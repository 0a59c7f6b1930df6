/** Debian's PostgreSQL behind a load balancer, and a pod that must not reach it. */
import { join } from "node:path";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { run } from "../../mkimage/tools.ts";
import { unpackDebian } from "../bench/_busybox.ts";
import { addBusybox, addLibraries, packImage } from "./images.ts";
import { appWorkload } from "./objects.ts";

const IMAGE = "apps.test/postgres:15";
const BIN = "/usr/lib/postgresql/15/bin";
const namespace = "bank";
export const POSTGRES_PORT = 5432;

/** The other libraries are on each host with Debian and curl. */
const PACKAGES = [
  "postgresql-15",
  "postgresql-client-15",
  "libpq5",
  "libicu72",
  "libxml2",
  "libreadline8",
];
/** An emulated machine would need long to unpack these. */
const UNUSED = [
  "usr/lib/postgresql/15/lib/bitcode",
  "usr/share/locale",
  "usr/share/postgresql/15/man",
];

/** Returns the image, and the command that runs its psql on this host. */
export async function postgresImage(
  directory: string,
): Promise<{ readonly image: BuiltImage; readonly psql: readonly string[] }> {
  const root = join(directory, "postgres");
  const image = await packImage(
    directory,
    IMAGE,
    { entrypoint: ["/bin/sh"] },
    async (tree, work) => {
      await addBusybox(tree, work);
      for (const name of PACKAGES) {
        const files = await unpackDebian(name, await Deno.makeTempDir({ dir: work }));
        await run("cp", ["-aT", files, tree.root]);
      }
      for (const path of UNUSED) await Deno.remove(join(tree.root, path), { recursive: true });
      for (const name of ["postgres", "psql"]) await addLibraries(tree, join(tree.root, BIN, name));
      await tree.write("/etc/passwd", "root:x:0:0::/:\npostgres:x:999:999::/data:\n");
      await tree.directory("/usr/share/zoneinfo");
      await Deno.symlink(tree.root, root);
    },
  );
  return { image, psql: ["chroot", root, `${BIN}/psql`] };
}

/** It trusts each client, so that only a NetworkPolicy keeps one out. */
const START = `set -e
  if [ ! -d /data/db ]; then
    rm -rf /data/new
    ${BIN}/initdb --auth=trust /data/new
    echo "host all all all trust" >> /data/new/pg_hba.conf
    mv /data/new /data/db
  fi
  exec ${BIN}/postgres -D /data/db -h 0.0.0.0 -k /tmp -c jit=off`;

const SERVER = {
  name: "postgres",
  image: IMAGE,
  args: ["-c", START],
  ports: [{ containerPort: POSTGRES_PORT }],
  readinessProbe: { tcpSocket: { port: POSTGRES_PORT }, timeoutSeconds: 5 },
  securityContext: { runAsUser: 999 },
  volumeMounts: [{ name: "data", mountPath: "/data" }],
};

const CLAIM = {
  metadata: { name: "data" },
  spec: {
    storageClassName: "local-path",
    accessModes: ["ReadWriteOnce"],
    resources: { requests: { storage: "1Gi" } },
  },
};

const onNode = (node: string) => ({ nodeSelector: { "kubernetes.io/hostname": node } });
const SERVER_PODS = { matchLabels: { app: "postgres" } };

export function postgresObjects(node: string): object[] {
  const metadata = { name: "postgres", namespace };
  const pod = { ...onNode(node), containers: [SERVER] };
  return [
    { apiVersion: "v1", kind: "Namespace", metadata: { name: namespace } },
    appWorkload("StatefulSet", metadata, pod, { volumeClaimTemplates: [CLAIM] }),
    {
      apiVersion: "policy/v1",
      kind: "PodDisruptionBudget",
      metadata,
      spec: { maxUnavailable: 1, selector: SERVER_PODS },
    },
    {
      apiVersion: "v1",
      kind: "Service",
      metadata,
      spec: {
        type: "LoadBalancer",
        // The policy needs the address of the client.
        externalTrafficPolicy: "Local",
        selector: SERVER_PODS.matchLabels,
        ports: [{ port: POSTGRES_PORT }],
      },
    },
  ];
}

/** Returns a DaemonSet whose pod adds a row to the table `intrusions` whenever it can connect. */
export function intruder(node: string): object {
  const psql = `${BIN}/psql "host=postgres user=postgres connect_timeout=3"`;
  const script = `while true; do ${psql} -c "insert into intrusions values (now())"; sleep 1; done`;
  return appWorkload("DaemonSet", { name: "intruder", namespace }, {
    ...onNode(node),
    terminationGracePeriodSeconds: 1,
    containers: [{ name: "intruder", image: IMAGE, args: ["-c", script] }],
  });
}

/** Returns a default deny for the namespace, and a policy that admits one address to the server. */
export function admitOnly(address: string): object[] {
  const specs = {
    deny: { podSelector: {}, policyTypes: ["Ingress"] },
    client: {
      podSelector: SERVER_PODS,
      ingress: [{ from: [{ ipBlock: { cidr: `${address}/32` } }] }],
    },
  };
  return Object.entries(specs).map(([name, spec]) => ({
    apiVersion: "networking.k8s.io/v1",
    kind: "NetworkPolicy",
    metadata: { name, namespace },
    spec,
  }));
}
