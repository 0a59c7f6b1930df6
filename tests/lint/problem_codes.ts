/**
 * A lint rule that keeps all facts about the code of a problem in its row in lib/problems. Other
 * files may compare a whole code, but must not sort codes by their spelling.
 *
 * @module
 */
import { AREAS } from "../../lib/problems/areas.ts";

const AREA = `(${Object.keys(AREAS).join("|")})`;
/** A string that is the first part of a code, such as `"etcd."`. */
const PREFIX = new RegExp(`^(cluster:)?${AREA}\\.$`);
/** The source of a regular expression for first parts of codes, such as `^(disk|volume)\.`. */
const PREFIX_PATTERN = new RegExp(String.raw`^\^(${AREA}\\\.$|\(${AREA}(\|${AREA})*\)\\\.)`);

/** The methods of a string that look at a part of it. */
const STRING_METHODS = ["startsWith", "endsWith", "includes", "match", "search", "split"];
const PATTERN_METHODS = ["test", "exec"];

/** Tests may select problems as they like. */
const EXEMPT_FILES = /(^|\/)lib\/problems\/|(^|\/)tests\/|_test\.ts$/;

/** Whether an expression is a variable or a property with the name `code`. */
function isCode(node: Deno.lint.Node | undefined): boolean {
  const name = node?.type === "MemberExpression" ? node.property : node;
  return name?.type === "Identifier" && name.name === "code";
}

/** Whether a call looks at the spelling of a code. */
function readsSpelling({ callee, arguments: [argument] }: Deno.lint.CallExpression): boolean {
  if (callee.type !== "MemberExpression" || callee.property.type !== "Identifier") return false;
  const method = callee.property.name;
  if (PATTERN_METHODS.includes(method)) return isCode(argument);
  if (!STRING_METHODS.includes(method)) return false;
  const isPrefix = argument?.type === "Literal" && PREFIX.test(String(argument.value));
  return isPrefix || isCode(callee.object);
}

const plugin: Deno.lint.Plugin = {
  name: "problems",
  rules: {
    "no-code-spelling": {
      create(context) {
        if (EXEMPT_FILES.test(context.filename.replaceAll("\\", "/"))) return {};
        const message = "Cannot match the code of a problem by its spelling; add a column to " +
          "its row in lib/problems, and read it with problemType()";
        return {
          CallExpression(node) {
            if (readsSpelling(node)) context.report({ node, message });
          },
          Literal(node) {
            const pattern = "regex" in node ? node.regex?.pattern : undefined;
            if (pattern && PREFIX_PATTERN.test(pattern)) context.report({ node, message });
          },
        };
      },
    },
  },
};

export default plugin;
