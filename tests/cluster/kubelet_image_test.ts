/** Tests the kubelet image's name, digest and mirrors with a real containerd. */
// @size all, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGES, KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { NODE_FILES } from "$lib/role/mod.ts";
import { IMAGE_PREFIX } from "$lib/version/mod.ts";
import { UNPACKED } from "../../cmd/talosctl/cluster/containers/root_filesystem.ts";
import { MEDIA, ociImage } from "../../mkimage/oci/image.ts";
import { at, bootWith, expectCause, explain, HOST, set, why } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const NODE = "10.0.2.15";
const TAG = `v${KUBERNETES_VERSION}`;
const DIGEST = `sha256:${"ab".repeat(32)}`;

/** Gives the unpacked image a digest of the kubelet, as a release has it, from the next boot on. */
async function stampDigest({ containers }: ContainerCluster, digest: string): Promise<void> {
  const path = join(containers.directory, UNPACKED.root, NODE_FILES.bundle);
  const [first = "", ...rest] = (await Deno.readTextFile(path)).split("\n");
  const stamp = { ...JSON.parse(/{.*}/.exec(first)![0]), kubelets: { [TAG]: digest } };
  await Deno.writeTextFile(
    path,
    [`globalThis.BUILD=${JSON.stringify(stamp)};`, ...rest].join("\n"),
  );
}

containerTest("a node rejects a wrong kubelet digest, and obeys skipFallback", async () => {
  const { manifest, blobs } = ociImage(new Uint8Array(1024), { entrypoint: ["/x"] });
  const requests: string[] = [];
  // It has no repository "missing", and one manifest for all other names and digests.
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, ({ url }) => {
    requests.push(url);
    if (url.includes("/missing/")) return new Response(null, { status: 404 });
    const headers = { "content-type": MEDIA.manifest, connection: "close" };
    return new Response(new Uint8Array(blobs.get(manifest.digest)!), { headers });
  });
  const host = `${HOST}:${server.addr.port}`;
  const empty = { endpoints: [`http://${host}/v2/missing`] };
  const mirrors = { "open.test": empty, "closed.test": { ...empty, skipFallback: true } };
  await using cluster = await ContainerCluster.create({
    name: "digest",
    kubernetes: false,
    patch: [
      set("/machine/registries", {
        mirrors: { ...mirrors, "none.test": { endpoints: [], skipFallback: true } },
      }),
    ],
  });
  const pull = async (name: string, namespace = "system") =>
    (await cluster.user.run([
      ...at(cluster, NODE),
      "image",
      "pull",
      "--namespace",
      namespace,
      name,
    ]))
      .stderr;
  // The API answers before containerd does.
  await eventually(
    async () =>
      assert.match(await pull(IMAGES.kubelet), /mirror for talos\.invalid in machine\.registries/),
    90_000,
  );
  for (const namespace of ["system", "cri"]) {
    requests.length = 0;
    assert.match(await pull("closed.test/a:v1", namespace), /not found/);
    assert.ok(requests.some((url) => url.endsWith("/missing/a/manifests/v1?ns=closed.test")));
    // With a fallback, the error would be that of the name server.
    assert.match(await pull("none.test/a:v1", namespace), /no resolve hosts/);
  }

  await stampDigest(cluster, DIGEST);
  const liar = { [IMAGE_PREFIX]: { endpoints: [`http://${host}`] } };
  await bootWith(cluster, NODE, [set("/machine/registries", { mirrors: liar })]);
  await eventually(async () => {
    const { causes } = await why(cluster, ...at(cluster, NODE));
    const cause = causes.find(({ code }) => code === "image.wrongDigest");
    const expected = `unexpected commit digest ${manifest.digest}, expected ${DIGEST}`;
    assert.ok(cause?.detail.includes(expected), JSON.stringify(causes));
  }, 90_000).catch((error) => explain(cluster, NODE, error));
}, { kubernetes: false });

containerTest("a node runs only the kubelet image with the pinned digest", async () => {
  await using cluster = await ContainerCluster.create({ name: "digest" });
  const record = join(cluster.path(NODE, "var"), "lib/kubelet/last-image");
  const runs = (image: string) =>
    eventually(async () => {
      assert.equal(await Deno.readTextFile(record), image);
      assert.match(await cluster.talosctl(NODE, "service", "kubelet"), /HEALTH +OK/);
    }, 120_000).catch((error) => explain(cluster, NODE, error));
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
  await runs(`talos.invalid/kubelet:${TAG}`);
  const digest = / is (sha256:\w+)/.exec(await cluster.talosctl(NODE, "logs", "kubelet"))![1]!;

  // The mirror has the tag, with other bytes. Without the record, the node is like a new one.
  await stampDigest(cluster, DIGEST);
  await bootWith(cluster, NODE, [], () => Deno.remove(record));
  await expectCause(cluster, NODE, "image.wrongDigest");
  await assert.rejects(Deno.stat(record), Deno.errors.NotFound);

  await stampDigest(cluster, digest);
  await bootWith(cluster, NODE, []);
  await runs(`${IMAGES.kubelet}@${digest}`);
}, { size: "long" });
