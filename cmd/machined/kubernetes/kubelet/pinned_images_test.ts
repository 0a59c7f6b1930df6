import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { IMAGES, kubernetesImages } from "$lib/config/mod.ts";
import { ImageSchema } from "$proto/containerd/images/images_pb.ts";
import { testConfig } from "../../testing.ts";
import { imagesToPin } from "./pinned_images.ts";

Deno.test("imagesToPin() keeps the configured and the newest image of each component", async () => {
  const { config } = await testConfig();
  const digest = `@sha256:${"1".repeat(64)}`;
  const cluster = { ...config.cluster, coreDNS: { image: `own.test:5000/dns:v1${digest}` } };
  const oldestFirst: [name: string, isPinned: boolean][] = [
    [IMAGES.proxy, true],
    [kubernetesImages("1.35.1").proxy, false],
    [kubernetesImages("1.35.2").proxy, true],
    [`own.test:5000/dns${digest}`, true],
    ["own.test:5000/dns:v2", true],
    ["own.test:5000/shop:v1", false],
    [IMAGES.coreDns, false],
    [IMAGES.flannel, true],
    [IMAGES.networkPolicies, true],
  ];
  const present = oldestFirst
    .map(([name], at) => create(ImageSchema, { name, createdAt: { seconds: BigInt(at) } }));
  const pinned = imagesToPin({ ...config, cluster }, present.toReversed());
  assert.deepEqual(present.map(({ name }) => [name, pinned.has(name)]), oldestFirst);
});
