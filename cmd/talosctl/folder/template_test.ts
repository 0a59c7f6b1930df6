// @size ci
import assert from "node:assert/strict";
import { output } from "$ffi/testing.ts";
import { lacksProgram, testUnless } from "$ffi/testing/skip.ts";
import { renderTemplate } from "./template.ts";
import { TemplateSecrets } from "./template_secrets.ts";

const Data = {
  s: "a.b",
  e: "",
  n: 2,
  f: false,
  z: null,
  l: ["x", "y"],
  o: [],
  m: { b: "1", a: [true] },
};
const context = { env: new Map([["NAME", "value"], ["X", ""]]), secrets: new TemplateSecrets([]) };
const render = (source: string) => renderTemplate(source, Data, context);

const Templates = String.raw`
{{.s}} {{ .n }} {{ .f }} {{ .z }} {{ .l }} {{ .m }} {{ $.m.b }} }}
a ⏎ {{- .s -}} ⏎ b {{-3}} {{- /* "c⏎ */ -}} d {{/* }} */}} e⏎
{{ "}} \" \n" }}{{ '{{"\n' }}{{⏎1.5⏎}}{{ true }}
{{ if .e }}1{{ else if .o }}2{{ else if .m }}3{{ else }}4{{ end }}
{{ with .m }}{{ .b }}{{ $.s }}{{ end }}{{ with .e }}1{{ else with .n }}{{ . }}{{ end }}
{{ with $x := .e }}1{{ else }}{{ $x }}{{ .s }}{{ end }}
{{ range .l }}{{ . }}{{ end }}{{ range $v := .l }}{{ $v }}{{ end }}{{ range 2 }}{{ . }}{{ end }}
{{ range $k, $v := .m }}{{ $k }}={{ $v }} {{ end }}{{ range .o }}1{{ else }}2{{ end }}
{{ range $i,$v:=.l }}{{ if $i }},{{ end }}{{ range $.l }}{{ $v }}{{ . }}{{ end }}{{ end }}
{{ $x := 1 }}{{ if true }}{{ $x := 2 }}{{ end }}{{ $x }}{{ range .l }}{{ $x = . }}{{ end }}{{ $x }}
{{ index .m "none" }}{{ index .m "a" 0 }}{{ (index . "m").b }}{{ index .m "constructor" }}
{{ range index .m "none" }}1{{ end }}{{ if eq (index .m "none") "a" }}1{{ end }}
{{ and .e .none }}{{ or .s .none }}{{ or .e .f }}{{ and 1 2 }}{{ not .o }}{{ .s | and 1 }}
{{ eq .s "x" "a.b" }}{{ ne 1 2 }}{{ .s | eq "a.b" | not }}{{ eq .z nil }}
{{ printf "%s %q %03d %-3s| %2x %v %q %%" .s .s 7 "a" 10 .m .l }}{{ .s | printf "%s/%s" "a" }}
{{ len .l }}{{ len .m }}{{ len "ä" }}
{{ len .n }}
{{ .none }}
{{ .s.x }}
{{ .z.x }}
{{ .l.length }}
{{ if .none }}{{ end }}
{{ if 1 }}{{ $x := 1 }}{{ end }}{{ $x }}
{{ $x = 1 }}
{{ if false }}{{ nothing }}{{ end }}
{{ if 1 }}
{{ if 1 }}{{ else }}{{ else }}{{ end }}
{{ end }}
{{ }}
{{ .s
{{ "a }}
{{ (.s }}
{{ .s .s }}
{{ .s | .s }}
{{ not 1 2 }}
{{ eq 1 "1" }}
{{ index .l 2 }}
{{ range .s }}{{ end }}
`.split("\n").map((line) => line.replaceAll("⏎", "\n").replaceAll("'", "`"));

testUnless(lacksProgram("go"), "renderTemplate() agrees with Go's text/template", async () => {
  const program = `${import.meta.dirname}/testdata/template.go`;
  const results = JSON.parse(
    await output("go", ["run", program, JSON.stringify({ Data, Templates })]),
  );
  for (const source of Templates) {
    if (results[source] === null) assert.throws(() => render(source), SyntaxError, source);
    else assert.equal(render(source), results[source]);
  }
});

Deno.test("renderTemplate() has functions of Sprig", () => {
  assert.equal(render('{{ hasKey . "z" }} {{ hasKey . "y" }}'), "true false");
  assert.throws(() => render('{{ fail "no disk" }}'), /line 1: fail: no disk/);
  assert.equal(renderTemplate("{{ .IP.String }}", { IP: "::1" }, context), "::1");
  assert.equal(render('{{ splitList "." .s | last | quote }}{{ .z | quote }}'), '"b"');
  assert.equal(render('{{ .e | default 1 }} {{ env "NAME" | default 1 }}{{ env "X" }}'), "1 value");
  assert.equal(render("{{ toRawJson .m }} {{ b64enc .s }}"), '{"a":[true],"b":"1"} YS5i');
  assert.equal(render("m: {{- toYaml .m | nindent 2 }}"), 'm:\n  a:\n    - true\n  b: "1"');
});

Deno.test("renderTemplate() has functions for strings and lists, with Sprig's order of arguments", () => {
  for (
    const [source, result] of Object.entries({
      '{{ .s | trimPrefix "a" | trimSuffix "b" }}{{ trimSuffix "" .s }}': ".a.b",
      '{{ " aB " | trim | upper }}{{ lower "aB" }}{{ .s | replace "." "$&" }}': "ABaba$&b",
      '{{ contains "." .s }} {{ hasPrefix "b" .s }} {{ hasSuffix "b" .s }}': "true false true",
      '{{ list 1 .z "a" | join "," }} {{ first .l }} {{ has "y" .l }}': "1,a x true",
      '{{ coalesce .e .z .s }} {{ empty .o }} {{ .f | ternary "a" "b" }}': "a.b true b",
      '{{ toString .n | quote }} {{ toJson (list "<") }}': '"2" ["\\u003c"]',
      "{{ .z | default list | len }}": "0",
    })
  ) assert.equal(render(source), result, source);
});

Deno.test("renderTemplate() fails with the message of required only for a missing or empty value", () => {
  assert.equal(
    render('{{ required "Set it" (env "NAME") }} {{ .f | required "a" }}'),
    "value false",
  );
  assert.throws(() => render('{{ required "Set X" (env "X") }}'), /line 1: required: Set X$/);
  assert.throws(() => render('{{ index .m "c" | required "Set c" }}'), /required: Set c$/);
});

Deno.test("renderTemplate() hides a secret that a function has changed", () => {
  const secrets = new TemplateSecrets(["v-hunter-2"]);
  const source = '{{ required "a" . | upper }} {{ trimPrefix "v-" . }} {{ replace "-" "_" . }}';
  const words = renderTemplate(source, "v-hunter-2", { ...context, secrets }).split(" ");
  assert.deepEqual(words.filter((word) => secrets.hidden.has(word)).length, 3);
});

Deno.test("renderTemplate() compares versions", () => {
  for (
    const [constraint, version, result] of [
      [">= 1.14.0-0", "v1.14.0-beta.1", true],
      [">=1.14.0-0", "1.13.9", false],
      [">=1.13.0", "1.14.0-beta.1", false],
      [">1.14.0-beta.2", "1.14.0-beta.10", true],
      [">=1.12, <1.14", "1.13.2", true],
      ["<1.12 || >1.13", "1.13.2", false],
      ["<=1.13", "1.13.2", true],
      ["1.13.x", "1.13.2", true],
      ["!=1.13.2", "1.13.2+build", false],
      ["~1.13.1", "1.14.0", false],
      ["^1.13.1", "1.14.0", true],
      ["^0.5", "0.6.0", false],
      ["1.12 - 1.13", "1.13.2", true],
    ] as const
  ) {
    const source = `{{ semverCompare "${constraint}" "${version}" }}`;
    assert.equal(render(source), String(result), source);
  }
  assert.throws(() => render('{{ semverCompare ">1" .e }}'), /expected a version such as/);
  assert.throws(() => render('{{ semverCompare "new" "1.0.0" }}'), /expected a condition/);
});

Deno.test("renderTemplate() names the line and the cause of an error", () => {
  assert.throws(
    () => render("\n{{ .s | kebabcase }}\n"),
    /line 2: "kebabcase" is not supported; use if,/,
  );
  assert.throws(
    () => render("\n{{ .m.c }}\n{{ 1 }}"),
    /line 2: .m.c: there is no key "c"; available keys: b, a/,
  );
  assert.throws(() => render("{{ if 1 }}\n\n"), /line 1: end is missing/);
  assert.throws(() => render('{{ printf "%d" .s }}'), /printf: expected a number, got a string/);
});
