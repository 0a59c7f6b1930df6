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
    ["", /"certs\.os\.key": it is missing/],
    [text.replace(/ +secretbox.*\n/, ""), /"secrets\.secretboxencryptionsecret": it is missing/],
    ["- 1", /"certs\.os\.key": it is missing/],
    [text.replace(/trustdinfo:\n.*\n/, ""), /"trustdinfo\.token": it is missing/],
    [text.replace(/(os:\n.*crt: )\w+/, "$1.."), /"certs\.os\.crt": it is not a certificate/],
    [other, /"certs\.os\.key": it does not belong to the certificate/],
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
