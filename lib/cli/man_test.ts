import assert from "node:assert/strict";
import { command, entry, flag, group, manPages } from "./mod.ts";

Deno.test("manPages() links the pages of visible commands, and escapes their texts", async () => {
  const leaf = command({
    summary: "Inside",
    description: ".hidden files\n\n  p g in 'a\\b' …",
    flags: { dryRun: flag.boolean("change nothing"), debug: flag.boolean("x", { hidden: true }) },
    run: (_, _session: null) => Promise.resolve(),
  });
  const pages = await manPages({
    name: "p",
    description: "A program",
    globals: { node: flag.string("the node", { short: "n" }) },
    commands: [
      entry(["g"], group({ summary: "A group", children: [entry(["in"], leaf)] })),
      { ...entry(["secret"], leaf), hidden: true },
    ],
    session: () => null,
  }, { version: "v1", date: "2026-01-31" });
  assert.deepEqual([...pages.keys()], ["p.1", "p-g.1", "p-g-in.1"]);
  assert.ok(pages.get("p-g.1")!.includes(".SH COMMANDS\n.TP\n.BR p\\-g\\-in (1)\nInside\n"));
  assert.equal(
    pages.get("p-g-in.1"),
    String.raw`.TH P-G-IN 1 2026-01-31 "p v1"
.nh
.ad l
.SH NAME
p\-g\-in \- Inside
.SH SYNOPSIS
p g in [flags]
.SH DESCRIPTION
\&.hidden files
.PP
.nf
  p g in \(aqa\eb\(aq \[u2026]
.fi
.SH OPTIONS
.TP
\fB\-\-dry\-run\fR
change nothing
.TP
\fB\-h, \-\-help\fR
help for in
.SH GLOBAL OPTIONS
.TP
\fB\-n, \-\-node string\fR
the node
.SH SEE ALSO
.BR p\-g (1)
`,
  );
});
