import assert from "node:assert/strict";
import { PROBLEM_TYPES, readProblems, rootCauses } from "./mod.ts";

function seen(id: string, explains: string[] = [], more = {}) {
  const [code = "", subject = ""] = id.split("/");
  return { id, code, subject, explains, isConfirmed: true, ...more };
}

function chains(...problems: ReturnType<typeof seen>[]): string[] {
  return rootCauses(problems).map(({ root, consequences }) =>
    [root, ...consequences].map(({ id }) => id).join(" > ")
  );
}

Deno.test("rootCauses() follows consequences by code and by subject", () => {
  assert.deepEqual(
    chains(seen("down/a"), seen("down/b"), seen("pull", ["down/a"]), seen("dns", ["pull"])),
    ["down/b", "dns > pull > down/a"],
  );
});

Deno.test("rootCauses() crosses nodes only where a problem says so", () => {
  const other = seen("b", [], { node: "2" });
  assert.deepEqual(chains(seen("a", ["b"], { node: "1" }), other), ["a", "b"]);
  assert.deepEqual(chains(seen("a", ["cluster:b"], { node: "1" }), other), ["a > b"]);
});

Deno.test("rootCauses() keeps problems that explain each other", () => {
  assert.deepEqual(chains(seen("a", ["b"]), seen("b", ["a"])), ["a > b"]);
});

Deno.test("rootCauses() puts new causes late and minor ones last, unless they explain more", () => {
  const dns = seen("dns.noAnswer", ["image.unknownHost"]);
  const disk = seen("disk.full");
  const dhcp = seen("dhcp.noAnswer", [], { isConfirmed: false });
  assert.deepEqual(chains(dhcp, dns, disk), ["disk.full", "dhcp.noAnswer", "dns.noAnswer"]);
  assert.equal(chains(dns, disk, seen("image.unknownHost"))[0], "dns.noAnswer > image.unknownHost");
});

Deno.test("readProblems() drops what is not a problem with a known code", () => {
  const valid = { code: "disk.full", subject: "", detail: "a" };
  const sent = [null, 1, { ...valid, code: "toString" }, { ...valid, detail: 1 }, {
    ...valid,
    field: [],
  }];
  assert.deepEqual(readProblems(sent), [valid]);
});

Deno.test("rootCauses() explains a timeout by a silent name server, unless it had an address", () => {
  const dns = seen("dns.noAnswer", [...PROBLEM_TYPES["dns.noAnswer"].explains]);
  for (
    const [code, detail, roots] of [
      ["image.unreachable", "images cannot be pulled from hub.lan: deadline of 8000 ms passed", 1],
      ["backup.failed", "https://s3.lan/b: timed out", 1],
      ["image.unreachable", "https://hub.lan/v2/: dial tcp 10.0.0.9:443: i/o timeout", 2],
      ["endpoint.unreachable", "https://10.0.0.5:6443: timed out", 2],
      ["backup.failed", "https://s3.lan/b: 403 Forbidden", 2],
    ] as const
  ) assert.equal(chains(seen(code, [], { detail }), dns).length, roots, detail);
});
