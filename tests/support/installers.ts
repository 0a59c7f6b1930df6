/** Installers of two releases, and a registry that serves them to the machines of a test. */
import { join } from "node:path";
import type { Document } from "yaml";
import { buildInstaller } from "../../mkimage/assets/installer.ts";
import { developmentKeys } from "../../mkimage/keys.ts";
import { MEDIA } from "../../mkimage/oci/image.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { CACHE, KEY_DIR } from "../../mkimage/paths.ts";
import { alteredImage } from "./altered_image.ts";
import { DIST } from "./node.ts";

/** Host name of the registry in the machines' configuration. */
export const REGISTRY = "installers.test";
/** Repository of the installers. Their tags are the releases. */
export const REPOSITORY = `${REGISTRY}/installer`;

/** Tag of the release that tests upgrade to. It is built from the same sources. */
export const NEXT_TAG = "v0.6.1";

/** Creates the image of the next release. Returns its directory. */
export async function nextImage(): Promise<string> {
  return await alteredImage(join(DIST, "next"), { tag: NEXT_TAG });
}

/** Creates the installer of an image. */
export async function installerOf(image: string, output: string): Promise<BuiltImage> {
  return await buildInstaller({
    image,
    output,
    cache: CACHE,
    extraArguments: [],
    say: () => {},
    privateKey: await privateKey(),
  });
}

/** A registry on loopback. `endpoint` is its URL for QEMU machines. */
export interface ServedInstallers extends AsyncDisposable {
  readonly endpoint: string;
  readonly port: number;
}

/** Adds the registry as a mirror to a machine's configuration. */
export function mirrorInstallers(document: Document, { endpoint }: ServedInstallers): void {
  document.setIn(["machine", "registries", "mirrors", REGISTRY], { endpoints: [endpoint] });
}

/** Serves installers. The keys are the tags in any repository named `installer`. */
export function serveInstallers(
  images: Readonly<Record<string, BuiltImage>>,
  port = 0,
  hostname = "127.0.0.1",
): ServedInstallers {
  const server = Deno.serve(
    { hostname, port, onListen: () => {} },
    async (request) => {
      const { pathname } = new URL(request.url);
      const reference = /\/installer\/(?:manifests|blobs)\/(.+)$/.exec(pathname)?.[1];
      if (reference === undefined) return new Response("{}");
      const digest = images[reference]?.manifest.digest ?? decodeURIComponent(reference);
      for (const { layout } of Object.values(images)) {
        const file = await Deno.open(layout.path(digest)).catch(() => undefined);
        if (!file) continue;
        const isManifest = pathname.includes("/manifests/");
        const headers = {
          "content-type": isManifest ? MEDIA.manifest : "application/octet-stream",
          "content-length": String((await file.stat()).size),
          "docker-content-digest": digest,
        };
        if (request.method !== "HEAD") return new Response(file.readable, { headers });
        file.close();
        return new Response(null, { headers });
      }
      return new Response("not here", { status: 404 });
    },
  );
  return {
    endpoint: `http://10.0.2.2:${server.addr.port}`,
    port: server.addr.port,
    [Symbol.asyncDispose]: () => server.shutdown(),
  };
}

async function privateKey(): Promise<string> {
  return (await developmentKeys(KEY_DIR)).privateKey;
}
