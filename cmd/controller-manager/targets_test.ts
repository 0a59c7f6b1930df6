import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { freePort } from "$lib/etcd/testing.ts";
import { createCa, hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { poolSpec } from "$lib/pool/mod.ts";
import { listTags, newestTag, repositoryUrl, Targets } from "./targets.ts";
import { testPool } from "./testing.ts";

const START = Date.parse("2026-01-05T12:00:00Z");
const HOUR_MS = 3_600_000;
const SIGNAL = new AbortController().signal;
const SPEC = poolSpec({ channel: "stable", checkInterval: "2h" });

/** Returns Targets with a clock and a registry controlled by the test. */
function setUp() {
  const now = { ms: START };
  const registry = { tags: ["v1.0.0"] as readonly string[] | Error, asked: 0 };
  const clock = { ...systemClock, now: () => now.ms, monotonic: () => now.ms };
  const targets = new Targets(clock, async () => {
    registry.asked++;
    if (registry.tags instanceof Error) throw registry.tags;
    return registry.tags;
  });
  return { now, registry, targets };
}

const KNOWN = { observedGeneration: 1, targetVersion: "v1.0.0", checkedAt: "2026-01-05T12:00:00Z" };

Deno.test("Targets does not query the registry for a fixed version", async () => {
  const { targets, registry } = setUp();
  const spec = poolSpec({ version: "v3.0.0" });
  assert.deepEqual(await targets.of(testPool({}), spec, SIGNAL), { version: "v3.0.0" });
  assert.equal(registry.asked, 0);
});

Deno.test("Targets queries a channel at once, then at the configured interval", async () => {
  const { targets, registry, now } = setUp();
  const first = await targets.of(testPool({}), SPEC, SIGNAL);
  assert.deepEqual(first, { version: "v1.0.0", checkedAt: "2026-01-05T12:00:00Z" });
  const pool = testPool({}, { status: KNOWN });
  now.ms += HOUR_MS;
  assert.deepEqual(await targets.of(pool, SPEC, SIGNAL), first);
  assert.equal(registry.asked, 1);
  registry.tags = ["v1.0.0", "v1.1.0"];
  now.ms += HOUR_MS;
  assert.equal((await targets.of(pool, SPEC, SIGNAL)).version, "v1.1.0");
});

Deno.test("Targets queries a channel again when the clock was set back", async () => {
  const { targets, registry } = setUp();
  registry.tags = ["v1.1.0"];
  const pool = testPool({}, { status: { ...KNOWN, checkedAt: "2030-01-05T12:00:00Z" } });
  assert.equal((await targets.of(pool, SPEC, SIGNAL)).version, "v1.1.0");
});

Deno.test("Targets queries again once the spec has changed", async () => {
  const { targets, registry } = setUp();
  registry.tags = ["v2.0.0"];
  const changed = testPool({}, { status: KNOWN, metadata: { name: "a", generation: 2 } });
  assert.equal((await targets.of(changed, SPEC, SIGNAL)).version, "v2.0.0");
});

Deno.test("Targets keeps the known release while the registry fails, and reports why", async () => {
  const { targets, registry, now } = setUp();
  registry.tags = new Error("no route to host");
  now.ms += 3 * HOUR_MS;
  const pool = testPool({}, { status: KNOWN });
  for (let pass = 0; pass < 5; pass++) {
    const { version, fault } = await targets.of(pool, SPEC, SIGNAL);
    assert.deepEqual([version, fault], ["v1.0.0", "no route to host"]);
  }
  assert.equal(registry.asked, 1);
  now.ms += 60_000;
  await targets.of(pool, SPEC, SIGNAL);
  assert.equal(registry.asked, 2);
});

Deno.test("Targets reports a channel without a release", async () => {
  const { targets, registry } = setUp();
  registry.tags = ["latest", "v1.0.0-beta.1"];
  const { version, fault } = await targets.of(testPool({}), SPEC, SIGNAL);
  assert.equal(version, undefined);
  assert.match(
    fault ?? "",
    /^Cannot resolve channel "stable": none of the 2 tags in "talos\.invalid\/installer" is a/,
  );
});

const TAGS = ["latest", "v0.9.0", "v0.10.0", "v0.2.0", "v0.11.0-beta.1", "0123456", "v0.10.0-rc.1"];

Deno.test("newestTag() ignores prereleases in the stable channel", () => {
  assert.equal(newestTag("stable", TAGS), "v0.10.0");
});

Deno.test("newestTag() includes prereleases in the latest channel", () => {
  assert.equal(newestTag("latest", TAGS), "v0.11.0-beta.1");
  assert.equal(newestTag("latest", ["v0.10.0-rc.1", "v0.10.0"]), "v0.10.0");
});

Deno.test("newestTag() returns undefined if no tag is a release", () => {
  assert.equal(newestTag("latest", ["latest", "main"]), undefined);
  assert.equal(newestTag("stable", ["v0.1.0-alpha"]), undefined);
});

/** Runs `test` with a registry over TLS. `answer` receives each request and the registry's URL. */
async function withRegistry(
  answer: (request: Request, endpoint: string) => Response,
  test: (options: { registry: string; ca: string; signal: AbortSignal }) => Promise<void>,
): Promise<void> {
  const now = new Date();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["test"] }, now });
  const leaf = await issueServerLeaf({
    ca,
    sans: sans(["127.0.0.1"]),
    now,
    lifetimeMs: hoursMs(1),
  });
  let endpoint = "";
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, cert: leaf.crt, key: tlsKey(leaf.key), onListen: () => {} },
    (request) => answer(request, endpoint),
  );
  endpoint = `https://127.0.0.1:${server.addr.port}`;
  await test({ registry: endpoint, ca: ca.crt, signal: SIGNAL });
}

Deno.test("listTags() reads every page", async () => {
  const asked: string[] = [];
  await withRegistry((request) => {
    const { pathname, searchParams } = new URL(request.url);
    asked.push(pathname);
    if (searchParams.get("last") === "v2") return Response.json({ name: "i", tags: ["v3"] });
    const link = `</v2/a/installer/tags/list?n=1000&last=v2>; rel="next"`;
    return Response.json({ name: "i", tags: ["v1", "v2"] }, { headers: { link } });
  }, async (options) => {
    assert.deepEqual(await listTags("ghcr.io/a/installer", options), ["v1", "v2", "v3"]);
    assert.deepEqual(asked, ["/v2/a/installer/tags/list", "/v2/a/installer/tags/list"]);
  });
});

Deno.test("listTags() requests an anonymous token", async () => {
  await withRegistry((request, endpoint) => {
    const { pathname, searchParams } = new URL(request.url);
    if (pathname === "/token") {
      assert.equal(searchParams.get("service"), "test");
      return Response.json({ token: `for ${searchParams.get("scope")}` });
    }
    if (request.headers.get("authorization") === "Bearer for repository:a/installer:pull") {
      return Response.json({ tags: ["v1"] });
    }
    const challenge =
      `Bearer realm="${endpoint}/token",service="test",scope="repository:a/installer:pull"`;
    return new Response("{}", { status: 401, headers: { "www-authenticate": challenge } });
  }, async (options) => {
    assert.deepEqual(await listTags("ghcr.io/a/installer", options), ["v1"]);
  });
});

for (
  const [what, answer, want] of [
    [
      ...["has no such repository", () => new Response("NAME_UNKNOWN", { status: 404 })],
      /tags of "ghcr\.io\/a\/installer" at https:\/\/127.*: the registry returned HTTP 404 NAME/,
    ],
    [
      "requires a password",
      () => new Response("", { status: 401, headers: { "www-authenticate": 'Basic realm="x"' } }),
      /the registry does not support anonymous tokens/,
    ],
    [
      "has a token server without https",
      () => {
        const challenge = 'Bearer realm="http://127.0.0.1:1/token"';
        return new Response("", { status: 401, headers: { "www-authenticate": challenge } });
      },
      /does not use https/,
    ],
    [
      "links to a next page on another host",
      () => {
        const link = '<https://127.0.0.2/v2/a>; rel="next"';
        return Response.json({ tags: ["v1"] }, { headers: { link } });
      },
      /the next page of the list is on another host: https:\/\/127\.0\.0\.2/,
    ],
    [
      "has too many pages",
      () => Response.json({ tags: ["v1"] }, { headers: { link: '</v2/a>; rel="next"' } }),
      /the list has more than 50 pages/,
    ],
    ["does not respond with JSON", () => new Response("<html>"), /Cannot list .* JSON/],
  ] as [string, () => Response, RegExp][]
) {
  Deno.test(`listTags() reports a registry that ${what}`, async () => {
    await withRegistry(answer, async (options) => {
      await assert.rejects(listTags("ghcr.io/a/installer", options), { message: want });
    });
  });
}

Deno.test("listTags() reports why a registry cannot be reached", async () => {
  const options = { registry: `https://127.0.0.1:${freePort()}`, signal: SIGNAL };
  await assert.rejects(listTags("a.test/i", options), /at https:\/\/127\.0\.0\.1:\d+: .*refused/);
});

Deno.test("repositoryUrl() uses the host in the image name unless given another", () => {
  const path = "a/installer";
  assert.deepEqual(repositoryUrl(`ghcr.io/${path}`), { endpoint: "https://ghcr.io", path });
  assert.deepEqual(repositoryUrl(`docker.io/${path}`), {
    endpoint: "https://registry-1.docker.io",
    path,
  });
  assert.deepEqual(repositoryUrl(`ghcr.io/${path}`, "https://r:5000"), {
    endpoint: "https://r:5000",
    path,
  });
});
