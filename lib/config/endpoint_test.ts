import assert from "node:assert/strict";
import { sans } from "$lib/pki/mod.ts";
import {
  checkEndpoint,
  endpointFault,
  isDnsName,
  parseRegistryMirror,
  splitUrl,
} from "./endpoint.ts";

const REFUSED = [
  [
    "192.168.0.1",
    'the cluster endpoint is missing https:// and a port\ntry: "https://192.168.0.1:6443"',
  ],
  [
    "192.168.0.1:2000",
    'the cluster endpoint is missing https://\ntry: "https://192.168.0.1:2000"',
  ],
  [
    "localhost:6443",
    'the cluster endpoint is missing https://\ntry: "https://localhost:6443"',
  ],
  [
    "http://192.168.0.1:2000",
    'the cluster endpoint must start with https://\ntry: "https://192.168.0.1:2000"',
  ],
  [
    "http://192.168.0.1",
    'the cluster endpoint must start with https://\ntry: "https://192.168.0.1:6443"',
  ],
  [
    "https://fd00::1:6443",
    "invalid cluster endpoint: put the IPv6 address in square brackets",
  ],
  ["https://", "invalid cluster endpoint: the URL has no hostname"],
] as const;

for (const [url, message] of REFUSED) {
  Deno.test(`checkEndpoint() rejects "${url}"`, () => {
    assert.throws(() => checkEndpoint(url), { name: "TypeError", message });
  });
}

for (
  const url of ["https://10.0.0.1", "https://a.b:1", "https://[::1]:65535", "HTTPS://a:6443/path"]
) {
  Deno.test(`checkEndpoint() accepts "${url}"`, () => checkEndpoint(url));
}

const FAULTS: [string, string | undefined][] = [
  ["https://10.0.0.1:6443", undefined],
  ["10.0.0.1", undefined],
  ["https://a:0", "the port is out of range (1 to 65535)"],
  ["https://a:65536", "the port is out of range (1 to 65535)"],
  ["https://a:x", "the port is not a number"],
  ["https://:6443", "the URL has no hostname"],
  ["https://[::1]", undefined],
  ["https://fd00::1", "put the IPv6 address in square brackets"],
  ["https://::1", "put the IPv6 address in square brackets"],
  ["https://a b:1", 'the hostname in "https://a b:1" contains an invalid character'],
  ["https://a:1,b:1", 'the hostname in "https://a:1,b:1" contains an invalid character'],
];
for (const [url, want] of FAULTS) {
  Deno.test(`endpointFault() returns "${want ?? "nothing"}" for "${url}"`, () => {
    assert.equal(endpointFault(url), want);
  });
}

Deno.test("splitUrl() removes the brackets of an IPv6 host", () => {
  const { scheme, host, port } = splitUrl("https://[fd00::1]:6443/x?y");
  assert.deepEqual({ scheme, host, port }, { scheme: "https", host: "fd00::1", port: "6443" });
});

Deno.test("splitUrl() needs little time for a host with many colons", () => {
  const started = performance.now();
  const { host, port } = splitUrl(`https://${"a:".repeat(200_000)}1`);
  assert.deepEqual([host.length, port], [399_999, "1"]);
  // In quadratic time, this takes minutes.
  assert.ok(performance.now() - started < 5_000);
});

Deno.test("parseRegistryMirror() accepts host=url only", () => {
  assert.deepEqual(parseRegistryMirror("docker.io=http://10.0.0.1:5000?a=b"), {
    host: "docker.io",
    url: "http://10.0.0.1:5000?a=b",
  });
  for (const spec of ["docker.io", "=http://x", "docker.io=", ""]) {
    const message = `registry mirror ${JSON.stringify(spec)} must have the format HOST=URL`;
    assert.throws(() => parseRegistryMirror(spec), { message });
  }
  assert.throws(() => parseRegistryMirror("docker.io=10.0.0.1:5000"), {
    message: 'the URL in registry mirror "docker.io=10.0.0.1:5000" has no scheme; ' +
      "use docker.io=http://10.0.0.1:5000 or docker.io=https://10.0.0.1:5000",
  });
});

Deno.test("isDnsName() accepts only names that a certificate can have", () => {
  const parts = ["a", "A1", "_", "-", ".", "a-b", "x".repeat(63), "x".repeat(64), "xn--bcher-kva"];
  const names = parts.flatMap((a) => parts.flatMap((b) => parts.map((c) => a + b + c)));
  const accepted = names.filter(isDnsName);
  assert.ok(accepted.includes("a.a-b"));
  for (const name of accepted) sans([name]);
});

Deno.test("isDnsName() rejects names that look like an IPv4 address", () => {
  assert.deepEqual(["10.0.0.256", "10.0.0", "10.0.0.1.", "mon.0"].filter(isDnsName), ["mon.0"]);
});
