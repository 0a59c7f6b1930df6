import assert from "node:assert/strict";
import {
  type Form,
  installerForm,
  keysOf,
  makeForm,
  press,
  renderForm,
} from "./interactive_config.ts";

const FORM = makeForm("Title", [
  {
    kind: "text",
    name: "name",
    label: "Name",
    value: "ab",
    fault: (v) => v === "" ? "empty" : undefined,
  },
  { kind: "choice", name: "by", label: "By", value: "dhcp", choices: ["dhcp", "static"] },
  { kind: "text", name: "ip", label: "IP", value: "", shown: ({ by }) => by === "static" },
]);

/** Returns the form after these keys. */
function after(text: string, form: Form = FORM): Form {
  return keysOf(text).reduce((now, key) => {
    const step = press(now, key);
    assert.equal(step.kind, "edit", JSON.stringify(key));
    return step.kind === "edit" ? step.form : now;
  }, form);
}

const value = (form: Form, name: string) => form.fields.find((f) => f.name === name)?.value;

Deno.test("press() handles typing, pasting, backspace and clearing", () => {
  assert.equal(value(after("cd é😀"), "name"), "abcd é😀");
  assert.equal(value(after("😀\x7f\x7f"), "name"), "a");
  assert.equal(value(after("\x15x\x00\x1b[5~"), "name"), "x");
});

Deno.test("press() moves the focus through visible fields and the button", () => {
  assert.deepEqual(["", "\t", "\t\t", "\t\t\t"].map((keys) => after(keys).at), [0, 1, 2, 0]);
  assert.equal(after("\x1b[A").at, 2);
  assert.equal(after("\r\x1bOC\r").at, 2, "the IP field gets the focus once it is visible");
  assert.equal(value(after("\r\x1b[C\r1.2.3.4"), "ip"), "1.2.3.4");
});

Deno.test("press() cycles through choices", () => {
  assert.equal(value(after("\t\x1b[D"), "by"), "static");
  assert.equal(value(after("\t  "), "by"), "dhcp");
  assert.equal(value(after("\tx"), "by"), "dhcp");
});

Deno.test("press() submits with the button, focuses an invalid field, and cancels on Esc and Ctrl-C", () => {
  assert.deepEqual(press(after("\t\t"), "\r"), {
    kind: "send",
    values: { name: "ab", by: "dhcp", ip: "" },
  });
  const wrong = after("\x15\t\t\r");
  assert.deepEqual([wrong.at, wrong.message], [0, "Name: empty"]);
  assert.equal(after("x", wrong).message, "");
  for (const key of ["\x1b", "\x03"]) assert.equal(press(FORM, key).kind, "cancel");
});

Deno.test("renderForm() shows fields, focus and error within the given rows", () => {
  assert.equal(
    renderForm({ ...FORM, message: "Name: empty" }, 24),
    [
      "Title",
      "",
      "> Name  ab_",
      "  By    < dhcp >",
      "",
      "  [ Apply ]",
      "",
      "Name: empty",
      "up/down: move   left/right: choose   type: edit   Ctrl-U: clear   Esc: cancel",
    ].join("\n"),
  );
  const many = makeForm(
    "Many",
    Array.from({ length: 40 }, (_, i) => (
      { kind: "text", name: `${i}`, label: `Field ${i}`, value: "" } as const
    )),
  );
  for (const at of [0, 20, 39, 40]) {
    const lines = renderForm({ ...many, at }, 12).split("\n");
    assert.ok(lines.length <= 12);
    assert.equal(lines.filter((line) => line.startsWith(">")).length, 1, `at ${at}`);
  }
});

Deno.test("installerForm() accepts only versions of Kubernetes that the node can run", () => {
  const { fields } = installerForm({ node: "10.0.0.5", disks: [], interfaces: [] });
  const field = fields.find(({ name }) => name === "kubernetes");
  const faultOf = (value: string) => field?.kind === "text" ? field.fault?.(value) : "no field";
  assert.equal(faultOf(field?.value ?? ""), undefined);
  assert.match(faultOf("1.35") ?? "", /expected a version such as/);
  assert.match(faultOf("1.20.6") ?? "", /this release supports Kubernetes/);
});
