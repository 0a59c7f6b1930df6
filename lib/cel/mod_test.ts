import assert from "node:assert/strict";
import { expressionFault, matchesDisk, matchesLink } from "./mod.ts";

const DISK = {
  dev_path: "/dev/nvme0n1",
  size: 500e9,
  model: "Samsung SSD 980",
  transport: "nvme",
  symlinks: ["/dev/disk/by-id/x"],
};

Deno.test("matchesDisk() evaluates the expressions of Talos 1.x", () => {
  const cases = {
    "!system_disk && disk.size >= 1u * GiB": true,
    "system_disk": false,
    "disk.size > 120u * GB && disk.size < 1u * TB": true,
    "disk.size > 500u * GiB": false,
    "disk.size == 500000000u * kB": true,
    'disk.transport == "nvme" && !disk.rotational': true,
    "disk.transport in ['sata', 'virtio']": false,
    '"/dev/disk/by-id/x" in disk.symlinks': true,
    "'/dev/disk/by-id/y' in disk.symlinks": false,
    "disk.symlinks.exists(link, link.endsWith('/x'))": true,
    "disk.model.startsWith('Samsung') || disk.model.contains('WD')": true,
    "disk.dev_path.matches('^/dev/nvme[01]n1$')": true,
    "glob('Samsung*980', disk.model)": true,
    "glob('samsung*', disk.model)": false,
    "disk.serial == ''\n": true,
  };
  for (const [expression, expected] of Object.entries(cases)) {
    assert.equal(expressionFault("disk", expression), undefined, expression);
    assert.equal(matchesDisk(expression, DISK, false), expected, expression);
  }
});

Deno.test("matchesLink() compares hardware addresses as text", () => {
  const expression = 'glob("52:54:*", mac(link.permanent_addr)) && link.type == 1';
  assert.equal(expressionFault("link", expression), undefined);
  assert.ok(matchesLink(expression, { type: 1, permanent_addr: "52:54:00:AB:00:01" }));
  assert.ok(!matchesLink(expression, { type: 1, permanent_addr: "02:54:00:ab:00:01" }));
  assert.ok(!matchesLink(expression, { type: 1 }));
  assert.ok(matchesLink("mac(link.hardware_addr) == '0a:0b'", { hardware_addr: "0A:0B" }));
});

Deno.test("expressionFault() refuses wrong syntax, names and types in one line", () => {
  const cases = {
    "disk.size >": /^Unexpected token.*$/,
    "disk.colour == 'red'": /^No such key: colour; available disk fields are dev_path, size, .*$/,
    "link.driver == 'igb'": /^Unknown variable: link$/,
    "disk.size > 1 * GiB": /^no such overload: int \* uint$/,
    "disk.size": /^expected a boolean expression, got type uint$/,
    [`${"(".repeat(10_000)}true${")".repeat(10_000)}`]: /^Exceeded maxDepth.*$/,
  };
  for (const [expression, expected] of Object.entries(cases)) {
    assert.match(expressionFault("disk", expression) ?? "", expected);
  }
});

Deno.test("matchesDisk() throws if the evaluation fails", () => {
  assert.throws(() => matchesDisk("disk.symlinks[3] == ''", DISK, false), /Cannot evaluate the/);
});
