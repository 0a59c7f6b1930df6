import assert from "node:assert/strict";
import { type Containerd, criImages } from "./client.ts";
import { problemText } from "$lib/problems/mod.ts";
import {
  chainId,
  configIn,
  imageConfig,
  manifestIn,
  parseReference,
  pullProblem,
  removeOldImages,
} from "./image.ts";

const INDEX = JSON.stringify({
  manifests: [
    { digest: "sha256:a", platform: { os: "linux", architecture: "arm64" } },
    { digest: "sha256:b", platform: { os: "linux", architecture: "amd64" } },
    { digest: "sha256:c" },
  ],
});

const pullFault = (error: Error) => problemText(pullProblem("a", "Cannot pull", error));

Deno.test("manifestIn() selects the manifest for the architecture", () => {
  assert.equal(manifestIn(INDEX, "amd64"), "sha256:b");
  assert.equal(manifestIn(JSON.stringify({ config: { digest: "sha256:d" } }), "amd64"), undefined);
});

Deno.test("manifestIn() names an architecture that is missing in the index", () => {
  const index = JSON.stringify({ manifests: [{ digest: "sha256:c" }] });
  assert.throws(() => manifestIn(index, "amd64"), /no manifest for linux\/amd64/);
});

Deno.test("configIn() returns the digest of the configuration", () => {
  assert.equal(configIn(JSON.stringify({ config: { digest: "sha256:d" } })), "sha256:d");
  assert.throws(() => configIn("{}"), /its manifest has no config/);
});

Deno.test("imageConfig() returns layers and process, with defaults for missing values", () => {
  assert.deepEqual(imageConfig('{"rootfs":{"diff_ids":["sha256:1"]}}'), {
    diffIds: ["sha256:1"],
    process: {
      env: ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
      cwd: "/",
    },
  });
  const config = {
    rootfs: { diff_ids: ["sha256:1"] },
    config: { Env: ["A=1", "PATH=/x"], WorkingDir: "/w" },
  };
  const { process } = imageConfig(JSON.stringify(config));
  assert.deepEqual(process, { env: ["A=1", "PATH=/x"], cwd: "/w" });
  assert.throws(() => imageConfig("{}"), /lists no layers/);
});

Deno.test("chainId() returns the digest of one layer, and a hash over several", async () => {
  assert.equal(await chainId(["sha256:1"]), "sha256:1");
  // printf 'sha256:1 sha256:2' | sha256sum
  assert.equal(
    await chainId(["sha256:1", "sha256:2"]),
    "sha256:86095f8fe4f778dd9cd1eaa8351228c07b0476d1635c04d136b40abfd6fa0fef",
  );
});

const DIGEST = `sha256:${"0a".repeat(32)}`;
const CASES: readonly [text: string, registry: string, name: string][] = [
  ["registry.k8s.io/etcd:3.6.5-0", "registry.k8s.io", "registry.k8s.io/etcd:3.6.5-0"],
  ["etcd", "docker.io", "docker.io/library/etcd:latest"],
  ["coredns/coredns:1.14.5", "docker.io", "docker.io/coredns/coredns:1.14.5"],
  ["10.5.0.1:5000/a/b", "10.5.0.1:5000", "10.5.0.1:5000/a/b:latest"],
  ["localhost/a", "localhost", "localhost/a:latest"],
  [`ghcr.io/a/b@${DIGEST}`, "ghcr.io", `ghcr.io/a/b@${DIGEST}`],
  [`ghcr.io/a/b:v1@${DIGEST}`, "ghcr.io", `ghcr.io/a/b:v1@${DIGEST}`],
];
for (const [text, registry, name] of CASES) {
  Deno.test(`parseReference() parses ${text}`, () => {
    const { tag, digest, ...parsed } = parseReference(text);
    assert.deepEqual(parsed, { registry, name });
    assert.equal(name.replace(/.*\/[^:@]+/, ""), (tag && `:${tag}`) + (digest && `@${digest}`));
  });
}

for (const text of ["", "ghcr.io/", "ghcr.io/Upper", "a b", "ghcr.io/a@sha256:12", "ghcr.io/a:"]) {
  Deno.test(`parseReference() rejects "${text}"`, () => {
    assert.throws(() => parseReference(text), SyntaxError);
  });
}

Deno.test("removeOldImages() keeps images that are needed or in use, and the two newest of each repository", async () => {
  const digest = `r.test:5000/kubelet@${DIGEST}`;
  const names = [
    "kubelet:v1",
    "etcd:1",
    "kubelet:v2",
    "etcd:2",
    "kubelet:v3",
    "etcd:3",
    "kubelet:v4",
  ]
    .map((name) => `r.test:5000/${name}`);
  const images = [digest, ...names].map((name, index) => ({
    name,
    createdAt: { seconds: BigInt(index) },
  }));
  const deleted: unknown[] = [];
  const containerd = {
    images: {
      list: () => Promise.resolve({ images }),
      delete: (request: unknown) => Promise.resolve(deleted.push(request)),
    },
    containers: { list: () => Promise.resolve({ containers: [{ image: names[0] }] }) },
  } as unknown as Containerd;
  assert.deepEqual(await removeOldImages(containerd, ["r.test:5000/etcd:1"]), [names[2], digest]);
  // Only the last call waits until containerd has freed the space.
  assert.deepEqual(deleted, [{ name: names[2], sync: false }, { name: digest, sync: true }]);
});

const PULL_ERRORS = {
  "registry.k8s.io/etcd:v9: not found": "check the image name",
  "no match for platform in manifest: not found": "CPU architecture",
  "pull access denied, repository does not exist or may require authorization": "credentials",
  "unexpected status from HEAD request to https://r.test/v2/a/manifests/v1: 401 Unauthorized":
    "credentials",
  'Head "https://r.test/v2/": dial tcp: lookup r.test on 10.0.0.1:53: no such host': "nameservers",
  'Head "https://r.test/v2/": tls: failed to verify certificate: x509: unknown authority': "CA",
  "x509: certificate has expired or is not yet valid: current time 2031-01-02T03:04:05Z is before 2032":
    "clock",
  "x509: certificate is valid for a.test, not r.test": "by a hostname",
  "http: server gave HTTP response to HTTPS client": "http://",
  "unexpected status from GET request to https://r.test/v2/a/manifests/v1: 429 Too Many Requests":
    "rate limit",
  "unexpected status from HEAD request to https://r.test/v2/a/manifests/v1: 500 Internal Server Error":
    "try again later",
  'Head "https://r.test/v2/": Proxy Authentication Required': "proxy settings",
  "write /var/lib/containerd/ingest/1/data: no space left on device": "free up space",
  'Head "https://r.test/v2/": proxyconnect tcp: dial tcp 10.0.0.9:3128: i/o timeout':
    "proxy settings",
  'Head "https://r.test/v2/": dial tcp 192.0.2.1:443: i/o timeout': "network",
  "server is not initialized yet": "containerd is not running",
};

for (const [reason, remedy] of Object.entries(PULL_ERRORS)) {
  Deno.test(`pullProblem() names what to check after "${reason}"`, () => {
    const fault = pullFault(new Error(reason));
    assert.ok(fault.slice(fault.indexOf("; ")).includes(remedy), fault);
  });
}

Deno.test("pullProblem() returns the same text for the same error at another time and from another port", () => {
  const fault = (port: number, time: string) =>
    pullFault(
      new Error(`read udp 10.5.0.2:${port}->10.5.0.1:53: timeout, current time ${time} is`),
    );
  assert.equal(fault(40_001, "2031-01-02T03:04:05Z"), fault(40_002, "2031-01-02T03:04:06Z"));
});

Deno.test("pullProblem() tells other content and a missing mirror from other causes", () => {
  const pinned = `r.test/kubelet:v1@${DIGEST}`;
  const unowned = "talos.invalid/kubelet:v1";
  const lookup = (url: string) => `Head "${url}": dial tcp: lookup a on 10.0.0.1:53: no such host`;
  for (
    const [image, reason, code] of [
      [pinned, `${pinned}: not found`, "image.wrongDigest"],
      ["a:v1", `unexpected commit digest ${DIGEST}, expected sha256:00`, "image.wrongDigest"],
      [pinned, "unexpected commit size 401, expected 403", "image.wrongDigest"],
      [pinned, "httpReadSeeker: read past expected size 275", "image.wrongDigest"],
      [pinned, lookup("https://r.test/v2/"), "image.unknownHost"],
      [unowned, lookup("https://talos.invalid/v2/"), "image.noMirror"],
      [unowned, lookup("https://m.test/v2/?ns=talos.invalid"), "image.unknownHost"],
      [unowned, `${unowned}: not found`, "image.notFound"],
    ] as const
  ) assert.equal(pullProblem(image, "Cannot pull", new Error(reason)).code, code, reason);
});

Deno.test("pullProblem() knows the errors of a proxy, a full disk and another processor", () => {
  const image = "r.test/certificate-authentication:v1";
  const request = "failed to resolve image: failed to do request: " +
    'Head "https://r.test/v2/a/manifests/v1": ';
  const ingest = "/var/lib/containerd/io.containerd.content.v1.content/ingest/5f70dd4c/data";
  for (
    const [reason, code] of [
      [
        `${request}proxyconnect tcp: dial tcp 127.0.0.1:3128: connect: connection refused`,
        "image.proxyFailed",
      ],
      [`${request}Proxy Authentication Required`, "image.proxyFailed"],
      [`${request}Forbidden`, "image.proxyFailed"],
      [`${request}Access denied`, "image.proxyFailed"],
      [`${request}Service Unavailable`, "image.proxyFailed"],
      [`${request}Gateway Timeout`, "image.proxyFailed"],
      [`${request}EOF`, "image.unreachable"],
      [`failed to copy: write ${ingest}: no space left on device`, "image.noSpace"],
      [
        `failed to pull and unpack image "${image}": no match for platform in manifest: not found`,
        "image.wrongPlatform",
      ],
      [`failed to resolve image: ${image}: not found`, "image.notFound"],
    ] as const
  ) assert.equal(pullProblem(image, "Cannot pull", new Error(reason)).code, code, reason);
});

Deno.test("pullProblem() does not blame the registry while containerd has no socket", async () => {
  const error = await criImages("/missing/containerd.sock").pullImage({}).catch((error) => error);
  assert.equal(pullProblem("a", "Cannot pull", error).code, "image.noRuntime", error);
});

Deno.test("pullProblem() does not guess the cause of an unknown error", () => {
  const error = new Error("failed to extract layer: input/output error");
  assert.equal(pullProblem("a", "Cannot pull", error).code, "image.pullFailed");
});
