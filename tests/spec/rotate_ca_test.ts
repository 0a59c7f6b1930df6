/** Tests `talosctl rotate-ca` with a control plane that uses new CAs immediately. */
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  acceptedKeys,
  createAdminIdentity,
  createSecrets,
  decodeSecrets,
  encodeConfig,
  encodeSecrets,
  generateConfig,
  type KeyName,
  KUBERNETES_VERSION,
  parseConfig,
  secretsOf,
} from "$lib/config/mod.ts";
import { CONTROL_PLANE_ORGANIZATIONS } from "$lib/grpc/mod.ts";
import { hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { CA_STATUS_IDS } from "$lib/resources/mod.ts";
import { addContext, credentials, Talosconfig, useContext } from "$lib/talosconfig/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { withNewSecrets } from "../../cmd/talosctl/rotation/secrets.ts";
import {
  responsesPerNode,
  streamPerNode,
  TestNode,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { kubeconfigArchive, TestKube } from "../../cmd/talosctl/testing/kubernetes.ts";
import { Home } from "./spec.ts";

const NODE = {
  metadata: { name: "master-1", labels: { "node-role.kubernetes.io/control-plane": "" } },
  status: { addresses: [{ type: "InternalIP", address: "10.5.0.2" }] },
};
const OTHER = { ca: "not base64!", endpoints: ["10.6.0.2"], nodes: [] };

const DONE = "Done: the nodes are using the new secrets, and the health checks passed.\n";

function trustedCa(talosconfig: string): string {
  return credentials("test", Talosconfig.parse(talosconfig).select("test")).ca;
}

Deno.test("talosctl rotate-ca replaces both CAs, and the credentials of the context", async () => {
  const now = new Date();
  const lifetimeMs = hoursMs(1);
  const secrets = await createSecrets({ now });
  const input = { clusterName: "test", endpoint: "https://10.5.0.2:6443", secrets };
  let text = encodeConfig(generateConfig("controlplane", input));
  const original = text;
  /** Whether the next request for the configuration fails with Unavailable. */
  let isBusy = false;
  /** Whether the node refuses the next configuration. */
  let isRefusing = true;
  const config = () => parseConfig(text).config!;
  /** The talosconfig when the node got the first certificate of the new CA. */
  let talosconfigDuringRotation = "";
  const lists: Record<string, unknown[]> = { nodes: [NODE], pods: [], secrets: [] };
  await using kube = await TestKube.start(({ path }) => {
    const items = lists[/^\/api\/v1\/(\w+)(\?|$)/.exec(path)?.[1] ?? ""];
    return items && { items, metadata: {} };
  });
  let members = ["master-1", "lost"];
  const client = await createAdminIdentity({ ca: secrets.ca, now });
  const pki = { ca: secrets.ca, client };
  await using node = await TestNode.start(pki, (router) => {
    router.service(ResourceService, {
      get({ type, id }, { requestHeader }) {
        let yaml = text;
        if (!type.toLowerCase().startsWith("machineconfig")) {
          const [name] = Object.entries(CA_STATUS_IDS).find((entry) => entry[1] === id)!;
          const accepted = acceptedKeys(config(), name as KeyName);
          yaml = JSON.stringify({ signedBy: accepted[0], accepted, waitingFor: "" });
        } else if (isBusy) {
          isBusy = false;
          throw new ConnectError("no response", Code.Unavailable);
        }
        const resource = { spec: { yaml: new TextEncoder().encode(yaml) } };
        return { messages: responsesPerNode(requestHeader, { resource }) };
      },
    });
    router.service(MachineService, {
      async applyConfiguration({ data, immediate }, { requestHeader }) {
        assert.ok(immediate);
        if (isRefusing) {
          isRefusing = false;
          throw new ConnectError("on trial", Code.FailedPrecondition);
        }
        isBusy = text === original;
        text = new TextDecoder().decode(data);
        const { ca, acceptedCAs = [] } = config().machine;
        const saved = await Deno.readTextFile("talosconfig");
        if (ca!.crt !== secrets.ca.crt) talosconfigDuringRotation ||= saved;
        // The user selects another context while the command runs.
        const contexts = Talosconfig.parse(saved);
        if (!contexts.find("other")) {
          await Deno.writeTextFile("talosconfig", addContext(contexts, "other", OTHER).toString());
        }
        const subject = { organization: CONTROL_PLANE_ORGANIZATIONS };
        const leaf = await issueServerLeaf({
          ca: ca!,
          subject,
          sans: sans(["127.0.0.1"]),
          now,
          lifetimeMs,
        });
        const accepted = [ca!, ...acceptedCAs].map(({ crt }) => crt).join("\n");
        node.server.renew({ ca: accepted, cert: leaf.crt, key: tlsKey(leaf.key) });
        return { messages: responsesPerNode(requestHeader, {}) };
      },
      etcdStatus: (_request, { requestHeader }) => ({
        messages: responsesPerNode(requestHeader, { memberStatus: { leader: 1n } }),
      }),
      etcdMemberList: (_request, { requestHeader }) => ({
        messages: responsesPerNode(requestHeader, { members }),
      }),
      async *kubeconfig(_request, { requestHeader }) {
        for await (const bytes of kubeconfigArchive(kube.kubeconfig)) {
          yield* streamPerNode(requestHeader, [{ bytes }]);
        }
      },
    });
  });
  await using home = await Home.make();
  const own = testTalosconfig(pki, {
    endpoints: [node.endpoint],
    nodes: ["10.5.0.2", "10.5.0.9"],
  });
  const contexts = Talosconfig.parse(own);
  const before = useContext(addContext(contexts, "vpn", contexts.select("test")), "test")
    .toString();
  await Deno.writeTextFile("talosconfig", before);
  const run = (...args: string[]) =>
    home.run(["rotate-ca", "--token-reload=0s", ...args], { TALOSCONFIG: home.at("talosconfig") });

  assert.match((await run()).stderr, /members are master-1, lost, but Kubernetes lists 1 control/);
  members = ["master-1"];
  const dry = await run();
  assert.deepEqual([dry.code, dry.stderr], [0, ""]);
  assert.match(dry.stdout, /would trust the new CA\n[^]*would remove the previous CA\n/);
  assert.deepEqual([await Deno.readTextFile("talosconfig"), config().machine.ca], [
    before,
    secrets.ca,
  ]);

  // An interrupted rotation may have created the secrets before it changed a node.
  const interrupted = await withNewSecrets(secrets, ["machine", "cluster"], { now });
  await Deno.writeTextFile("interrupted.yaml", encodeSecrets(interrupted));
  const resumed = await run("--with-secrets", "interrupted.yaml");
  assert.deepEqual([resumed.code, resumed.stderr], [0, ""]);

  const refusal = await run("--dry-run=false", "--kubernetes=false");
  assert.equal(refusal.code, 1);
  assert.match(
    refusal.stderr,
    /on trial[^]*run the command again with the same secrets file, "new-secrets\.yaml"/,
  );
  const machineOnly = await run("--dry-run=false", "--kubernetes=false");
  assert.deepEqual([machineOnly.code, machineOnly.stderr], [0, DONE]);
  assert.match(
    machineOnly.stdout,
    /these contexts: vpn\n.*config remove vpn"\n.*config new new-talosconfig"\n.*config merge /,
  );
  assert.match(machineOnly.stdout, /not rotated:\n[^]* - etcd CA: .* use --kubernetes\n/);
  assert.deepEqual(config().cluster.ca, secrets.kubernetesCa);
  assert.equal(
    await Deno.readTextFile("talosconfig.before-rotation").then(trustedCa),
    secrets.ca.crt,
  );

  // With the file of that rotation, one of everything would keep the Talos API CA.
  const leftover = await run("--dry-run=false", "--context", "test");
  assert.equal(leftover.code, 1);
  assert.match(leftover.stderr, /"new-secrets.yaml": the nodes already use its Talos API CA/);
  assert.deepEqual(config().cluster.ca, secrets.kubernetesCa);
  const done = await run("--dry-run=false", "--context", "test", "--talos=false");
  assert.deepEqual([done.code, done.stderr], [0, DONE]);
  const next = decodeSecrets(await Deno.readTextFile("new-secrets.yaml"));
  const { machine, cluster } = config();
  assert.deepEqual([machine.ca, cluster.ca], [next.ca, next.kubernetesCa]);
  assert.notDeepEqual([machine.ca, cluster.ca], [secrets.ca, secrets.kubernetesCa]);
  assert.deepEqual([machine.acceptedCAs, cluster.acceptedCAs], [undefined, undefined]);
  assert.deepEqual(secretsOf(config()), next);
  assert.notEqual(next.etcdCa.key, secrets.etcdCa.key);
  assert.notEqual(next.machineToken, secrets.machineToken);
  assert.match(done.stdout, /not rotated:\n - Talos API CA: [^]* - the encryption key: /);
  assert.equal(
    trustedCa(talosconfigDuringRotation),
    `${next.ca.crt}\n${secrets.ca.crt}`,
  );
  const after = Talosconfig.parse(await Deno.readTextFile("talosconfig"));
  assert.equal(trustedCa(after.toString()), next.ca.crt);
  assert.deepEqual([after.current, after.select("other")], ["other", OTHER]);
  await Deno.writeTextFile("talosconfig", useContext(after, "test").toString());

  // The node now accepts only the current credentials of the context.
  for (const flag of ["--dry-run=false", "--dry-run"]) {
    const again = await run(flag);
    assert.equal(again.code, 1);
    assert.match(again.stderr, /othing (was|would be) rotated.* already use .*"new-secrets.yaml"/);
    assert.doesNotMatch(again.stderr, /Done/);
  }
  await Deno.writeTextFile("talosconfig", before);

  // A folder takes the place of the context, which stays as it is.
  await Deno.rename("new-secrets.yaml", "secrets.yaml");
  const topf = {
    clusterName: "test",
    clusterEndpoint: input.endpoint,
    kubernetesVersion: KUBERNETES_VERSION,
    nodes: [{ host: "master-1", ip: "10.5.0.2", role: "control-plane" }],
  };
  await Deno.writeTextFile("topf.yaml", JSON.stringify(topf));
  const ofFolder = await run("--dry-run=false", "--folder", ".", "--endpoints", node.endpoint);
  assert.ok(ofFolder.code === 0 && ofFolder.stderr.endsWith(DONE), ofFolder.stderr);
  assert.match(ofFolder.stdout, /now replace "secrets.yaml" with "new-secrets.yaml"/);
  assert.notDeepEqual(config().machine.ca, next.ca);
  assert.equal(trustedCa(await Deno.readTextFile("talosconfig")), secrets.ca.crt);
  await Deno.writeTextFile("talosconfig", before);

  await Deno.remove("new-secrets.yaml");
  const refused = await run();
  assert.equal(refused.code, 1, refused.stdout);
  assert.match(refused.stderr, /its certificate is not signed by this context's CA/);
});
