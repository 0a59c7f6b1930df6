/**
 * Lint rules for a plain style: one idea in each statement, and comments within the line width.
 * The formatter enforces neither, because it splits no statements and wraps no comments.
 *
 * @module
 */

/** Must match `fmt.lineWidth` in deno.json. */
const LINE_WIDTH = 100;

/** Matches the lines of a comment that cannot be wrapped. */
const UNWRAPPABLE = [
  // A directive for a tool.
  /^\s*\/\/\s*(deno-|@ts-)/,
  // An example, which is indented by four spaces, or a row of a table.
  /^\s*(\*|\/\/)( {5}| \|)/,
  // A single word, such as a URL.
  /^\s*(\*|\/\/)\s+\S+$/,
];

/** Returns whether a line with a comment is wider than the formatter makes code. */
function isTooLong(line: string): boolean {
  return line.length > LINE_WIDTH && !UNWRAPPABLE.some((pattern) => pattern.test(line));
}

/** Returns the ranges of the lines that are too long, among those that a comment touches. */
function longLines(source: string, [start, end]: Deno.lint.Range): Deno.lint.Range[] {
  const found: Deno.lint.Range[] = [];
  let lineStart = source.lastIndexOf("\n", start) + 1;
  while (lineStart < end) {
    const newline = source.indexOf("\n", lineStart);
    const lineEnd = newline < 0 ? source.length : newline;
    if (isTooLong(source.slice(lineStart, lineEnd))) found.push([lineStart, lineEnd]);
    lineStart = lineEnd + 1;
  }
  return found;
}

/** Returns an expression without the `as` and `satisfies` around it. */
function withoutTypes(node: Deno.lint.Expression): Deno.lint.Expression {
  const hasType = node.type === "TSAsExpression" || node.type === "TSSatisfiesExpression";
  return hasType ? withoutTypes(node.expression) : node;
}

/** Returns whether an array literal lists all its elements, unlike `[...set]`. */
function isPlainList(node: Deno.lint.Expression): boolean {
  return node.type === "ArrayExpression" &&
    node.elements.every((element) => element?.type !== "SpreadElement");
}

const plugin: Deno.lint.Plugin = {
  name: "style",
  rules: {
    "comment-width": {
      create(context) {
        const { sourceCode } = context;
        const message = `Cannot keep a comment that is wider than ${LINE_WIDTH} columns; wrap it`;
        return {
          Program() {
            const ranges = sourceCode.getAllComments()
              .flatMap(({ range }) => longLines(sourceCode.text, range));
            for (const range of ranges) context.report({ range, message });
          },
        };
      },
    },
    "one-declaration": {
      create(context) {
        const message = "Cannot declare variables through an array; use one statement for each";
        return {
          VariableDeclarator(node) {
            if (node.id.type !== "ArrayPattern" || !node.init) return;
            if (isPlainList(withoutTypes(node.init))) context.report({ node, message });
          },
        };
      },
    },
    "no-literal-spread": {
      create(context) {
        const message = "Cannot spread an object literal; list its properties instead";
        return {
          SpreadElement(node) {
            if (node.argument.type === "ObjectExpression") context.report({ node, message });
          },
        };
      },
    },
  },
};

export default plugin;
