/** Other people's programs for clouds. They stay in the cache, and are never installed. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { DebianArchive, fetchLocked } from "../../mkimage/archives.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { findGo, run, unpackIntoCache } from "../../mkimage/tools.ts";

const PACKAGES = {
  "cloud-image-utils": {
    version: "0.33-1",
    sha256: "d67cfd0a74f9ef6bfd3b386a957a22fa7aa29e589ff0714e31ddd2df28a97254",
  },
  "cloud-init": {
    version: "22.4.2-1+deb12u4",
    sha256: "c18c9b1a999268413f215371ae6382f8705a437b2b24c049d6dbafcc111a1d09",
  },
} as const;

/** What the modules of cloud-init import. */
const PYTHON_PACKAGES = [
  ...["configobj==5.0.9", "jinja2==3.1.6", "jsonpatch==1.33", "pyyaml==6.0.2", "requests==2.32.4"],
];

const AWS_MOCK = "github.com/aws/amazon-ec2-metadata-mock/cmd/ec2-metadata-mock@v1.13.0";

async function cached(name: string, unpack: (directory: string) => Promise<unknown>) {
  const directory = join(CACHE, "cloud-tools", name);
  await unpackIntoCache({
    directory,
    lock: `cloud-tools-${name}`,
    isPresent: async () => existsSync(directory),
    unpack: async (work) => void await unpack(work),
  });
  return directory;
}

async function unpackDebian(name: keyof typeof PACKAGES, directory: string): Promise<void> {
  const file = await fetchLocked(new DebianArchive(CACHE), name, PACKAGES[name], CACHE);
  await run("dpkg-deb", ["-x", file, directory]);
}

/** Returns the path of `cloud-localds`, which creates volumes for NoCloud. */
export async function cloudLocalds(): Promise<string> {
  const directory = await cached("localds", (work) => unpackDebian("cloud-image-utils", work));
  return join(directory, "usr/bin/cloud-localds");
}

/** Returns a `PYTHONPATH` with the package `cloudinit`. */
export async function cloudInit(): Promise<string> {
  const modules = "usr/lib/python3/dist-packages";
  const directory = await cached("cloud-init", async (work) => {
    await unpackDebian("cloud-init", work);
    const install = ["install", "--quiet", "--target", join(work, modules), ...PYTHON_PACKAGES];
    await run("python3", ["-m", "pip", ...install]);
  });
  return join(directory, modules);
}

/** Returns the path of the metadata server that AWS publishes for tests. */
export async function awsMock(): Promise<string> {
  const directory = await cached("aws", async (work) => {
    const go = await findGo(CACHE);
    if (!go) throw new Error("Cannot compile the mock of AWS: Go is missing; run: deno task setup");
    await run(go.path, ["install", AWS_MOCK], { env: { GOBIN: work, CGO_ENABLED: "0" } });
  });
  return join(directory, "ec2-metadata-mock");
}
