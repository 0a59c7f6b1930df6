import assert from "node:assert/strict";
import { createSecrets, decodeSecrets, encodeSecrets } from "./secrets.ts";

Deno.test("decodeSecrets() reads what encodeSecrets() writes", async () => {
  const secrets = await createSecrets({ now: new Date() });
  assert.deepEqual(decodeSecrets(encodeSecrets(secrets)), secrets);
  const { aggregatorCa: _, serviceAccountKey: _key, ...former } = secrets;
  assert.deepEqual(decodeSecrets(encodeSecrets(former)), former);
});

Deno.test("decodeSecrets() names the wrong field, but not its value", async () => {
  const secrets = await createSecrets({ now: new Date() });
  const text = encodeSecrets(secrets);
  const other = encodeSecrets({ ...secrets, ca: { ...secrets.ca, key: secrets.etcdCa.key } });
  const cases: [string, RegExp][] = [
    ["", /"certs\.os\.key": the value is missing/],
    [
      text.replace(/ +secretbox.*\n/, ""),
      /"secrets\.secretboxencryptionsecret": the value is missing/,
    ],
    ["- 1", /"certs\.os\.key": the value is missing/],
    [text.replace(/trustdinfo:\n.*\n/, ""), /"trustdinfo\.token": the value is missing/],
    [
      text.replace(/(os:\n.*crt: )\w+/, "$1.."),
      /"certs\.os\.crt": not a base64-encoded PEM certificate/,
    ],
    [other, /"certs\.os\.key": the key does not match the certificate/],
    [`${text}\n  bad: [`, /^Cannot read secrets: .*$/],
  ];
  for (const [wrong, reason] of cases) {
    assert.throws(() => decodeSecrets(wrong), (error: Error) => {
      assert.match(error.message, reason);
      assert.ok(!error.message.includes(secrets.machineToken));
      return true;
    });
  }
});
