/** No message quotes a secret, however the file is damaged around it. */
import assert from "node:assert/strict";
import { output } from "$ffi/testing.ts";
import { testUnless } from "$ffi/testing/skip.ts";
import {
  applyPatch,
  createSecrets,
  encodeConfig,
  encodeSecrets,
  generateConfig,
  parseConfig,
  validateConfig,
} from "$lib/config/mod.ts";
import { accessOf } from "$lib/kube/kubeconfig.ts";
import { messageOf } from "$lib/text/mod.ts";
import { parseManifest } from "../../cmd/machined/kubernetes/manifests/parse.ts";
import { CONDA_BIN, condaProgram, installCondaTools } from "../../mkimage/conda.ts";
import { Home } from "./spec.ts";

const SECRET = "hushhushhush";

/** Each replaces the line `key: value`, after its indentation. */
const DAMAGES: readonly ((key: string, value: string) => string)[] = [
  ...["| ", ">- ", "|", "*", "!", "!!", "!x!", "!!int ", "@", '"', "[", "? ", "- ", "&a *"]
    .map((start) => (key: string, value: string) => `${key}: ${start}${value}`),
  (key, value) => `${key}:${value}`,
  (key, value) => `${key}: "\\U${value}"`,
  (key, value) => `${key}: "a" ${value}`,
  (key, value) => `${key}: ${value}: a`,
  (key, value) => `${key}: {${value}}`,
  (key, value) => `${key}: {[${value}]: a}`,
  (key, value) => `${key}: {{ ${value} }}`,
  (key, value) => `${key}: {{ "a" "${value}" }}`,
  (key, value) => `${key}: a\n%YAML ${value}`,
  (_, value) => `${value}:`,
];

/** Returns the variants of a text in which the line with `value` is damaged. */
function damaged(text: string, value: string): string[] {
  const line = new RegExp(`([\\w-]+): ${RegExp.escape(value)}`);
  assert.match(text, line);
  return DAMAGES.map((damage) => text.replace(line, (_, key) => damage(key, value)));
}

function assertHidden(message: string, value: string, text: string): void {
  // The start of a PEM text is the same in all keys.
  const parts = [value.slice(0, 8), value.slice(-12, -4)];
  const shown = text.split("\n").filter((line) => line.includes(value.slice(-12))).join("\n");
  assert.ok(!parts.some((part) => message.includes(part)), `${shown}\n${message}`);
}

/** Runs talosctl for each damage of a file. Also catches the warnings that the parser emits. */
async function assertNeverShown(
  home: Home,
  path: string,
  text: string,
  value: string,
  args: string[],
) {
  const warnings: string[] = [];
  const emitWarning = process.emitWarning;
  process.emitWarning = (warning) => void warnings.push(String(warning));
  try {
    for (const variant of damaged(text, value)) {
      await Deno.writeTextFile(path, variant);
      const { stderr } = await home.run(args);
      assertHidden(stderr + warnings.join(), value, variant);
    }
  } finally {
    process.emitWarning = emitWarning;
    await Deno.writeTextFile(path, text);
  }
}

const secrets = await createSecrets({ now: new Date() });
const request = { clusterName: "a", endpoint: "https://a:6443", secrets };
const config = applyPatch(
  encodeConfig(generateConfig("controlplane", request), { comments: false }),
  [{
    op: "add",
    path: "/machine/registries",
    value: { config: { a: { auth: { password: SECRET } } } },
  }],
);
const PATCH = `machine:
  registries:
    config:
      a:
        auth:
          username: a
          password: ${SECRET}
`;
const GEN = "gen cluster demo https://192.0.2.1:6443 -o .".split(" ");

Deno.test("validateConfig() quotes no damaged secret, and names its line", () => {
  const { ca, machineToken, secretboxEncryptionSecret } = secrets;
  for (const value of [btoa(ca.key), machineToken, secretboxEncryptionSecret!, SECRET]) {
    for (const variant of damaged(config, value)) {
      const { errors, warnings } = validateConfig(parseConfig(variant), { mode: "container" });
      const messages = [...errors, ...warnings].map(({ message }) => message).join("\n");
      assertHidden(messages, value, variant);
    }
  }
  for (const inName of [`env: {A=${SECRET}}`, `ca: {${SECRET}1: a}`]) {
    const text = `version: v1alpha1\nmachine: {${inName}}\ncluster: {}\n`;
    const { errors, warnings } = validateConfig(parseConfig(text), { mode: "container" });
    assertHidden([...errors, ...warnings].map(({ message }) => message).join(), SECRET, text);
  }
  const [error] = parseConfig(`machine:\n  token: | ${SECRET}\n`).errors;
  assert.match(error!.message, /^yaml: line 2: .*on the next line \(UNEXPECTED_TOKEN\)$/);
});

Deno.test("parseManifest() and accessOf() quote no damaged secret", () => {
  const manifest = `apiVersion: v1\nkind: Secret\nmetadata: {name: a}\ndata:\n  a: ${SECRET}\n`;
  const kubeconfig = `users:\n- name: a\n  user:\n    token: ${SECRET}\n`;
  const readers = [
    { text: manifest, read: (text: string) => parseManifest(text, "a") },
    { text: kubeconfig, read: accessOf },
  ];
  for (const { text, read } of readers) {
    for (const variant of damaged(text, SECRET)) {
      try {
        read(variant);
      } catch (error) {
        assertHidden(messageOf(error), SECRET, variant);
      }
    }
  }
});

Deno.test("talosctl quotes no damaged secret of a patch, secrets file or talosconfig", async () => {
  await using home = await Home.make();
  await Deno.writeTextFile("secrets.yaml", encodeSecrets(secrets));
  const gen = "gen config a https://a:6443 --force --with-secrets secrets.yaml".split(" ");
  await assertNeverShown(home, "secrets.yaml", encodeSecrets(secrets), btoa(secrets.ca.key), gen);
  await assertNeverShown(home, "patch.yaml", PATCH, SECRET, [...gen, "--config-patch=@patch.yaml"]);
  for (const variant of damaged(PATCH, SECRET)) {
    const { stderr } = await home.run([...gen, "--config-patch", variant]);
    assertHidden(stderr, SECRET, variant);
  }
  const talosconfig = `context: a\ncontexts:\n  a:\n    endpoints: [a]\n    key: ${SECRET}\n`;
  const contexts = ["--talosconfig=own", "config", "contexts"];
  await assertNeverShown(home, "own", talosconfig, SECRET, contexts);
});

Deno.test("render quotes no damaged secret of a folder", async () => {
  await using home = await Home.make();
  await home.run(GEN);
  const topf = `${await Deno.readTextFile("topf.yaml")}data:\n  password: ${SECRET}\n`;
  await assertNeverShown(home, "topf.yaml", topf, SECRET, ["render"]);
  await assertNeverShown(home, "all/a.yaml", PATCH, SECRET, ["render"]);
  await assertNeverShown(home, "all/a.yaml", `# sops\n${PATCH}`, SECRET, ["render"]);
  await assertNeverShown(home, "all/a.yaml.tpl", PATCH, SECRET, ["render"]);
});

Deno.test("render lets templates read only the variables of --allow-env", async () => {
  await using home = await Home.make();
  await home.run(GEN);
  const render = async (template: string, ...flags: string[]) => {
    await Deno.writeTextFile("all/a.yaml.tpl", template);
    return (await home.run(["render", ...flags], { KEY: SECRET, SITE: "berlin" })).stderr;
  };
  const spell = '{{ fail (env "KEY" | splitList "" | toRawJson) }}';
  assert.match(
    await render(spell, "--allow-env=SITE"),
    /env: templates are not allowed to read KEY; .*--allow-env KEY/,
  );
  assert.match(await render(spell, "--allow-env=KEY"), /fail: \*+\n$/);
  assert.equal(
    await render('machine: {nodeLabels: {a: {{ env "SITE" }} }}', "--allow-env=SITE"),
    "",
  );
  assert.match(await Deno.readTextFile("output/control-plane-1.yaml"), /a: berlin/);
});

testUnless(
  await installCondaTools(),
  "render hides what SOPS quotes or has decrypted",
  async () => {
    await using home = await Home.make();
    await home.run(GEN);
    await output(condaProgram("age-keygen"), ["-o", "age.key"]);
    const age = (await output(condaProgram("age-keygen"), ["-y", "age.key"])).trim();
    const encrypt = (path: string, ...flags: string[]) =>
      output(condaProgram("sops"), ["encrypt", "--in-place", "--age", age, ...flags, path]);
    const render = async () =>
      (await home.run(["render"], { PATH: CONDA_BIN, SOPS_AGE_KEY_FILE: "age.key" })).stderr;

    await Deno.writeTextFile("topf.yaml", `data:\n  pw: ${SECRET}\n`, { append: true });
    await encrypt("topf.yaml", "--encrypted-regex=^pw$");
    const derived = [
      'printf "%s:%s" "user" .Data.pw | b64enc',
      "toYaml .Data | b64enc | b64enc",
      'splitList "" .Data.pw | printf "%v"',
    ];
    for (const pipeline of derived) {
      await Deno.writeTextFile("all/a.yaml.tpl", `{{ fail (${pipeline}) }}`);
      assert.match(await render(), /fail: \*+\n$/);
    }
    await Deno.remove("all/a.yaml.tpl");

    // Someone has edited an encrypted file without SOPS.
    await Deno.writeTextFile("all/b.yaml", PATCH);
    await encrypt("all/b.yaml");
    const stored = await Deno.readTextFile("all/b.yaml");
    await Deno.writeTextFile("all/b.yaml", stored.replace(/password: .*/, `password: ${SECRET}`));
    const message = await render();
    assert.match(message, /Cannot decrypt "all\/b.yaml"/);
    assertHidden(message, SECRET, "");
  },
);
