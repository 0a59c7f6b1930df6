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

Deno.test("renderTemplate() names the line and the cause of an error", () => {
  assert.throws(() => render("\n{{ .s | upper }}\n"), /line 2: "upper" is not supported; use if,/);
  assert.throws(
    () => render("\n{{ .m.c }}\n{{ 1 }}"),
    /line 2: .m.c: there is no key "c"; it has b, a/,
  );
  assert.throws(() => render("{{ if 1 }}\n\n"), /line 1: end is missing/);
  assert.throws(() => render('{{ printf "%d" .s }}'), /printf: expected a number, got a string/);
});
