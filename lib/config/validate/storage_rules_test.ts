import assert from "node:assert/strict";
import { parseConfig } from "../parse.ts";
import { validateConfig } from "./validate.ts";

function warningsAbout(match: string): string {
  const existing = { photos: { discovery: { volumeSelector: { match } } } };
  const text = JSON.stringify({
    version: "v1alpha1",
    machine: { type: "worker", volumes: { existing } },
    cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } },
  });
  const { warnings } = validateConfig(parseConfig(text), { mode: "metal" });
  return warnings.filter(({ path }) => path.includes("photos")).map(({ message }) => message)
    .join();
}

Deno.test("validateConfig() warns about a selector that any disk can match by its content", () => {
  const weak = [
    'volume.label == "photos"',
    'volume.partition_label == "photos" && volume.name == "xfs"',
    'volume.label == "disk.serial"',
  ];
  for (const match of weak) assert.match(warningsAbout(match), /also match on volume\.uuid/, match);
  const specific = [
    'volume.uuid == "0b1f"',
    'volume.partition_uuid == "0b1f"',
    'volume.label == "photos" && disk.transport == "sata"',
    'volume.dev_path == "/dev/sdb1"',
  ];
  for (const match of specific) assert.equal(warningsAbout(match), "", match);
});
