/**
 * Tests a machine that reaches other machines only through a proxy. It pulls all images from a
 * private registry, which is the mirror of all others, requires a login, and has a certificate from
 * the company's CA.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import type { Document } from "yaml";
import { IMAGES } from "$lib/config/mod.ts";
import { splitImageName } from "../../mkimage/oci/image.ts";
import { asHostSees } from "../../mkimage/registry/server.ts";
import { type CdNode, startCdNode } from "../support/cd_node.ts";
import {
  AUTHORIZATION,
  COMPANY_SERVER,
  type CompanyNetwork,
  companyNetwork,
  LOGIN,
} from "../support/company_network.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { REGISTRY, REPOSITORY } from "../support/installers.ts";
import { CLUSTER_MS, clusterTest } from "../support/kubernetes.ts";
import { BOOT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { serveClusterImages, type ServedImages } from "../support/served_images.ts";

const MANIFEST = "/manifest.yaml";
const unless = await diskSkipReason();

let directory: string;
let images: ServedImages;
/** Trusts the certificate of `images`. */
let client: Deno.HttpClient;
/** URL of the registry with the installer. */
let installers: string;
let company: CompanyNetwork;
let machine: CdNode;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "private-registry-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await company?.[Symbol.asyncDispose]();
  client?.close();
  await images?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Answers as the company's server: with a manifest, the installer, or an image of the cluster. */
async function answer(request: Request): Promise<Response> {
  const { pathname } = new URL(request.url);
  if (pathname === MANIFEST) {
    return Response.json({ apiVersion: "v1", kind: "ConfigMap", metadata: { name: "company" } });
  }
  const isInstaller = pathname.startsWith("/v2/installer/");
  const url = `${isInstaller ? installers : images.registry.endpoint}${pathname}`;
  const headers = { accept: request.headers.get("accept") ?? "*/*" };
  const { method } = request;
  const { status, headers: found, body } = await fetch(url, { method, headers, client });
  return new Response(method === "HEAD" ? null : body, { status, headers: found });
}

/**
 * Changes the configuration so that the machine needs the proxy, the CA, the mirror and the login.
 */
function behindProxy(document: Document): void {
  const endpoint = document.getIn(["machine", "registries", "mirrors", REGISTRY, "endpoints", 0]);
  installers = asHostSees(String(endpoint));
  const { proxy, ca } = company;
  const url = `https://${COMPANY_SERVER}`;
  document.setIn(["machine", "network", "hostname"], "behind-proxy");
  document.setIn(["machine", "env"], { http_proxy: proxy, https_proxy: proxy, no_proxy: ".lan" });
  document.setIn(["machine", "files"], [
    { op: "append", path: "/etc/ssl/certs/ca-certificates", permissions: 0o644, content: ca },
  ]);
  document.setIn(["machine", "registries"], {
    mirrors: { "*": { endpoints: [url] } },
    config: { [COMPANY_SERVER]: { auth: LOGIN } },
  });
  document.setIn(["cluster", "extraManifests"], [`${url}${MANIFEST}`]);
  document.setIn(["cluster", "extraManifestHeaders"], { authorization: AUTHORIZATION });
}

/** Checks that the machine got this image from the company's server. */
function assertPulled(image: string): void {
  const { repository, tag } = splitImageName(image);
  const { served, refused } = company;
  assert.ok(
    served.has(`/v2/${repository}/manifests/${tag}`),
    `${image} was not pulled; the proxy refused: ${[...refused].join(", ") || "nothing"}`,
  );
}

clusterTest("a machine pulls its installer through the proxy", async () => {
  images = await serveClusterImages(join(directory, "registry"));
  client = Deno.createHttpClient({ caCerts: [images.registry.ca] });
  company = await companyNetwork(answer);
  const size = { sizeBytes: 12 * 2 ** 30, memoryMib: 4096 };
  machine = await startCdNode(directory, { ...size, change: behindProxy });
  await machine.configure();
  const { index } = await machine.node.vm.until(/reboot requested by installation/, UPGRADE_MS);
  assertPulled(`${REPOSITORY}:${machine.tag}`);
  await machine.node.vm.until(BOOTED, BOOT_MS, index);
}, { startsMachine: true, unless });

clusterTest(
  "etcd and the kubelet become healthy, and their images, pause and kube-apiserver come through the proxy",
  async () => {
    const { node, user } = machine;
    await until(async () => void await user.print(["bootstrap"]), BOOT_MS, node.vm, 3_000);
    await until(
      async () => {
        const services = (await node.machine.serviceList({})).messages[0]?.services ?? [];
        for (const name of ["kubelet", "etcd"]) {
          assert.equal(services.find(({ id }) => id === name)?.health?.healthy, true, name);
        }
        for (const image of [IMAGES.kubelet, IMAGES.etcd, IMAGES.pause, IMAGES.apiServer]) {
          assertPulled(image);
        }
      },
      CLUSTER_MS,
      node.vm,
      3_000,
    );
  },
  { unless },
);

clusterTest("the machine fetches a manifest through the proxy", async () => {
  await until(
    async () => {
      assert.ok(company.served.has(MANIFEST), "the manifest was not fetched");
      await Promise.resolve();
    },
    BOOT_MS,
    machine.node.vm,
  );
}, { unless });
