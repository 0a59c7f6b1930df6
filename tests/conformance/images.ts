/**
 * The images of the conformance tests. Each one that no registry has is replaced by a stand-in,
 * with programs from Go modules and Debian's packages. Kubernetes lists the names in
 * `test/utils/image/manifest.go`, and the contents follow its Dockerfiles in `test/images`.
 */
import { join } from "node:path";
import { IMAGES } from "$lib/config/mod.ts";
import type { Tree } from "../../mkimage/files.ts";
import { readLock } from "../../mkimage/lock.ts";
import { buildImages, type BuiltImage } from "../../mkimage/oci/build.ts";
import type { ImageSettings } from "../../mkimage/oci/image.ts";
import { chooseRecipes, TEST_PAUSE_IMAGE } from "../../mkimage/oci/recipes.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { pullImages } from "../../mkimage/registry/pull.ts";
import { packImage } from "../addons/images.ts";
import { say } from "../support/served_images.ts";
import { fetchSources, type Sources } from "./sources.ts";

const REPOSITORY = "registry.k8s.io/e2e-test-images";
export const BUSYBOX_IMAGE = `${REPOSITORY}/busybox:1.37.0-2`;

interface StandIn extends ImageSettings {
  readonly names: readonly string[];
  readonly parts: readonly Part[];
}

type Part = (tree: Tree, sources: Sources) => Promise<void>;

/**
 * The shell of Debian's busybox drops variables with names such as `data-1`, which two tests print.
 * bash keeps them, but another test compares an error with that of busybox.
 */
const SHELL = '#!/bin/bash\n[ "$*" = "-c env" ] && exec env\nexec -a "$0" /bin/busybox "$@"\n';

const ETC = {
  "passwd": "root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n" +
    "user-defined-in-image:x:1000:1000::/:/bin/sh\n",
  "group": "root:x:0:\nnogroup:x:65534:\nuser-defined-in-image:x:1000:\n" +
    "group-defined-in-image:x:50000:user-defined-in-image\n",
  "nsswitch.conf": "hosts: files dns\n",
  // The test of image volumes looks for this name.
  "os-release": 'NAME="Alpine Linux"\n',
};

async function busybox(tree: Tree, sources: Sources): Promise<void> {
  await sources.addPrograms(tree, "/bin", ["busybox", "bash"]);
  for (const name of sources.applets) await tree.symlink(`/bin/${name}`, "busybox");
  await tree.write("/bin/sh", SHELL, 0o755);
  for (const [name, text] of Object.entries(ETC)) await tree.write(`/etc/${name}`, text);
}

async function networkTools(tree: Tree, sources: Sources): Promise<void> {
  const names = ["dig", "nslookup", "getent", "curl", "socat", "ss", "ip", "nc.openbsd"];
  await sources.addPrograms(tree, "/usr/bin", names);
  await tree.symlink("/usr/bin/nc", "nc.openbsd");
}

async function agnhost(tree: Tree, { programs, testImages }: Sources): Promise<void> {
  await tree.copy(programs.agnhost, "/agnhost", 0o755);
  await tree.symlink("/agnhost-2", "agnhost");
  await tree.directory("/uploads");
  for (const name of ["localhost.crt", "localhost.key"]) {
    await tree.copy(join(testImages, "agnhost/porter", name), `/${name}`);
  }
}

function webPage(animal: string): StandIn {
  const page: Part = async (tree, { testImages }) => {
    for (const name of [`${animal}.jpg`, "data.json"]) {
      await tree.copy(join(testImages, animal, "html", name), `/${name}`);
    }
  };
  return {
    names: [`${REPOSITORY}/${animal}:1.8`],
    parts: [busybox, agnhost, page],
    entrypoint: ["/agnhost"],
    command: ["test-webserver"],
  };
}

const NGINX_CONF = `daemon off; user nobody nogroup; pid /tmp/nginx.pid; events {}
http { access_log /dev/stdout; server { listen 80; root /usr/share/nginx/html; } }
`;

async function nginx(tree: Tree, sources: Sources): Promise<void> {
  await sources.addPrograms(tree, "/usr/sbin", ["nginx"]);
  await tree.write("/etc/nginx/nginx.conf", NGINX_CONF);
  await tree.write("/usr/share/nginx/html/index.html", "Welcome to nginx!\n");
  await tree.directory("/var/lib/nginx");
}

const STAND_INS: readonly StandIn[] = [
  { names: [BUSYBOX_IMAGE], parts: [busybox], entrypoint: [], command: ["sh"] },
  {
    names: [`${REPOSITORY}/glibc-dns-testing:2.1.1`],
    parts: [busybox, networkTools],
    entrypoint: [],
    command: ["sh"],
  },
  {
    names: [`${REPOSITORY}/agnhost:2.66.1`, `${REPOSITORY}/agnhost:2.55`],
    parts: [busybox, networkTools, agnhost],
    entrypoint: ["/agnhost"],
    command: ["pause"],
  },
  webPage("nautilus"),
  webPage("kitten"),
  {
    names: [`${REPOSITORY}/nginx:1.27.0-2`, `${REPOSITORY}/nginx:1.28.0-2`],
    parts: [busybox, nginx],
    entrypoint: [],
    command: ["nginx"],
  },
  {
    names: [`${REPOSITORY}/nonewprivs:1.4`],
    parts: [(tree, { programs }) => tree.copy(programs.nonewprivs, "/usr/local/bin/nnp", 0o4755)],
    entrypoint: [],
    command: ["nnp"],
  },
  {
    names: [`${REPOSITORY}/sample-apiserver:1.29.2`],
    parts: [(tree, { programs }) => tree.copy(programs.apiServer, "/sample-apiserver", 0o755)],
    entrypoint: ["/sample-apiserver"],
  },
];

/** Images of the tests for which one of a cluster's own images stands in. */
const OWN_IMAGES = {
  "registry.k8s.io/etcd:3.7.0-0": IMAGES.etcd,
  [TEST_PAUSE_IMAGE]: IMAGES.pause,
};

export interface TestImages {
  readonly images: readonly BuiltImage[];
  /** The names of those that are not the published ones. */
  readonly standIns: readonly string[];
}

/** Pulls or builds the images. They can be used as long as `directory` exists. */
export async function testImages(directory: string): Promise<TestImages> {
  const options = { lock: await readLock(), cache: CACHE, mirrors: {}, say };
  const all = [...STAND_INS.flatMap(({ names }) => names), ...Object.keys(OWN_IMAGES)];
  const { images } = await pullImages(all, options);
  const isMissing = (name: string) => !images.has(name);
  const built: BuiltImage[] = [];
  let sources: Sources | undefined;
  for (const { names, parts, ...settings } of STAND_INS) {
    const missing = names.filter(isMissing);
    if (!missing[0]) continue;
    const from = sources ??= await fetchSources(directory);
    const image = await packImage(directory, missing[0], settings, async (tree) => {
      for (const add of parts) await add(tree, from);
    });
    built.push(...missing.map((name) => ({ ...image, name })));
  }
  for (const [name, own] of Object.entries(OWN_IMAGES)) {
    if (!isMissing(name)) continue;
    const [image] = await buildImages(chooseRecipes([own]), options);
    built.push({ ...image!, name });
  }
  return { images: [...images.values(), ...built], standIns: built.map(({ name }) => name) };
}
