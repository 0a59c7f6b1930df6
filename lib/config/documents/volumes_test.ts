import assert from "node:assert/strict";
import { encryptionFault } from "../edit/changes.ts";
import { needsReboot } from "../edit/plan.ts";
import { formatPath } from "../finding.ts";
import { parseConfig } from "../parse.ts";
import { parseSizeCondition, parseSizeLimit } from "../sizes.ts";
import { repairConfig } from "../validate/repair.ts";
import { validateConfig } from "../validate/validate.ts";

/** Parses a file with documents, each given as its kind and its further lines. */
function parse(documents: readonly string[], machine = "install: {disk: /dev/sda}") {
  return parseConfig(`version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  ${machine}
cluster: {controlPlane: {endpoint: "https://10.0.0.1:6443"}}
${documents.map((one) => `---\napiVersion: v1alpha1\nkind: ${one}\n`).join("")}`);
}

function findings(...args: Parameters<typeof parse>): string[] {
  const { errors, warnings } = validateConfig(parse(...args), { mode: "metal" });
  return [...errors, ...warnings].map(({ line, message }) => `${line} ${message}`);
}

const ANY_DISK = "provisioning: {diskSelector: {match: '!system_disk'}}";
const user = (more: string) => `UserVolumeConfig\nname: data\n${more}`;
const keys = (list: string) => `encryption: {provider: luks2, keys: [${list}]}`;

Deno.test("parseConfig() merges the volumes of Talos 1.12 without a finding", () => {
  const documents = [
    `VolumeConfig\nname: STATE\n${keys("{slot: 0, tpm: {options: {pcrs: []}}}")}`,
    `VolumeConfig
name: EPHEMERAL
provisioning: {diskSelector: {match: system_disk}, minSize: 2GiB, maxSize: 40%, grow: false}
encryption:
  provider: luks2
  keySize: 512
  options: [no_read_workqueue]
  keys: [{slot: 0, tpm: {checkSecurebootStatusOnEnroll: true}, lockToState: true}]`,
    user(`${ANY_DISK}\nfilesystem: {type: ext4}\nencryption: {}`),
    "UserVolumeConfig\nname: plain\nvolumeType: directory",
    `RawVolumeConfig\nname: osd\n${ANY_DISK}`,
  ];
  const machine = `install: {diskSelector: {size: ">= 8GB", type: ssd, busPath: /pci*}}
  kernel: {modules: [{name: nbd, parameters: [nbds_max=4]}]}`;
  assert.deepEqual(findings(documents, machine), []);
  const { volumes, systemDiskEncryption } = parse(documents, machine).config!.machine;
  const provisioning = { diskSelector: { match: "!system_disk" } };
  assert.deepEqual(volumes, {
    ephemeral: {
      diskSelector: { match: "system_disk" },
      minSize: 2 ** 31,
      maxSize: "40%",
      grow: false,
    },
    user: {
      data: { provisioning, filesystem: { type: "ext4" } },
      plain: { volumeType: "directory" },
    },
    raw: { osd: { provisioning } },
  });
  assert.deepEqual(systemDiskEncryption?.state?.keys, [{
    slot: 0,
    tpm: { options: { pcrs: [] } },
  }]);
  assert.deepEqual(systemDiskEncryption?.ephemeral?.options, ["no_read_workqueue"]);
  assert.ok(!needsReboot(parse([]).config!, parse(documents.slice(2)).config!));
});

Deno.test("validateConfig() refuses a volume that a node could not create, at its line", () => {
  const cases: Record<string, RegExp> = {
    [user("")]: /match: required/,
    [user("provisioning:\n  diskSelector: {match: disk.colour}")]: /^12 .*No such key: colour/,
    [user("provisioning: {diskSelector: {match: 'true'}, maxSize: 120%}")]: /^11 .*percentage/,
    [user("provisioning: {diskSelector: {match: 'true'}, minSize: 2G, maxSize: 1G}")]: /larger/,
    [user(`${ANY_DISK}\nfilesystem: {type: zfs}`)]: /^12 .*expected one of xfs, ext4/,
    [user(`${ANY_DISK}\nvolumeType: directory`)]: /does not apply to a directory volume/,
    [user(`${ANY_DISK}\n${keys("{slot: 0}")}`)]: /slot 0 has no type/,
    [user(`${ANY_DISK}\n${keys("{slot: 0, tpm: {options: {pcrs: [11]}}}")}`)]: /change PCR 11/,
    [`UserVolumeConfig\nname: ../etc\n${ANY_DISK}`]: /expected a name/,
    "VolumeConfig\nname: DATA": /^10 .*expected EPHEMERAL or STATE/,
    "VolumeConfig\nname: STATE\nprovisioning: {maxSize: 1GB}": /STATE has a fixed size/,
    [`VolumeConfig\nname: STATE\n${keys("{slot: 0, nodeID: {}, lockToState: true}")}`]: /itself/,
  };
  for (const [document, expected] of Object.entries(cases)) {
    assert.match(findings([document]).join("\n"), expected);
  }
  assert.match(
    findings([], "install: {diskSelector: {}}").join(),
    /needs a disk or a diskSelector/,
  );
});

Deno.test("repairConfig() reports lost encryption if another document is invalid", () => {
  const parsed = parse([`VolumeConfig\nname: EPHEMERAL\n${keys("{slot: 0, tpm: {}}")}`, "Future"]);
  const { invalid } = repairConfig(parsed, { mode: "metal" });
  const paths = invalid.filter(({ isUnsupported }) => !isUnsupported).map(({ path }) =>
    formatPath(path)
  );
  assert.deepEqual(paths, ["machine.systemDiskEncryption"]);
});

Deno.test("encryptionFault() refuses a change after which a user volume would not open", () => {
  const config = (list: string) => parse([user(`${ANY_DISK}\n${list && keys(list)}`)]).config!;
  const fault = (before: string, after: string) => encryptionFault(config(before), config(after));
  const tpm = "{slot: 0, tpm: {}}";
  const nodeId = "{slot: 1, nodeID: {}}";
  assert.match(fault("", tpm) ?? "", /user\.data\.encryption: .* cannot be encrypted/);
  assert.match(fault(tpm, "") ?? "", /cannot be decrypted/);
  assert.match(fault(tpm, nodeId) ?? "", /none of the current encryption keys would remain/);
  assert.match(
    fault(nodeId, "{slot: 1, nodeID: {}, lockToState: true}") ?? "",
    /none of the current/,
  );
  assert.equal(fault(tpm, `${tpm}, ${nodeId}`), undefined);
});

Deno.test("parseSizeCondition() and parseSizeLimit() read the sizes of Talos 1.x", () => {
  const holds = (text: string) => [7e9, 8e9, 9e9].filter(parseSizeCondition(text)!);
  assert.deepEqual(
    ["8GB", "== 8 GB", ">= 8GB", ">8GB", "< 8GB", "<= 8GB"].map(holds),
    [[8e9], [8e9], [8e9, 9e9], [9e9], [7e9], [7e9, 8e9]],
  );
  assert.deepEqual(
    ["1GB", "20GB", "0", "80%", "-1GB", "-25%"].map((text) => parseSizeLimit(text)?.(10e9)),
    [1e9, 10e9, 10e9, 8e9, 9e9, 7.5e9],
  );
});

Deno.test("parseConfig() merges the interval of trimming, and the exceptions of volumes", () => {
  const documents = [
    "FilesystemTrimConfig\ninterval: 168h0m0s",
    "VolumeConfig\nname: EPHEMERAL\ntrim: {enabled: false}",
    user(`${ANY_DISK}\ntrim: {interval: 1h}`),
  ];
  assert.deepEqual(findings(documents), []);
  assert.deepEqual(parse(documents).config?.machine.filesystemTrim, {
    interval: 168 * 3_600_000,
    volumes: { "EPHEMERAL": { enabled: false }, "u-data": { interval: 3_600_000 } },
  });
});
